"""The parts of `trimaran doctor` that survey a cluster and print the report. trimaran_diagnostics.checkup has the rules."""

"""The settings of a node. Flags, variables, configuration files and Python keywords all go through this package."""

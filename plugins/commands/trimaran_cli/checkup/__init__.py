"""The parts of `trimaran doctor`: `survey` collects `facts` from a cluster, and `rules` turns them into findings."""

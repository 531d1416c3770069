package blockpb

// UnmergedSuffix ends the name of the directory of each replica that Status.Unmerged reports.
const UnmergedSuffix = "-unmerged"

package ring

import "math"

// Restart is a reserved sequence number. A helper sends an empty event with it before a planned restart, and meshd
// answers with an empty command with it when the helper may exit.
const Restart uint64 = math.MaxUint64

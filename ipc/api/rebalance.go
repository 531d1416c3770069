package api

// The request of CodeRebalance is one byte with these flags.
const (
	RebalanceDryRun      = 1 << iota // only list the moves
	RebalanceOnlyReturns             // only return projects to their live directories
)

// Rebalance is the reply to CodeRebalance.
type Rebalance struct {
	Moves []Move `json:"moves"`
}

// Move is one replica that changes its cell.
type Move struct {
	Key  string `json:"key"`
	Slot int    `json:"slot"`
	From string `json:"from"`
	To   string `json:"to"`
}

package api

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

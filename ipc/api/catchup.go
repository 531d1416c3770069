package api

// CodeCatchUp needs read access. The cell fetches the state of up to eight peers, and then replies with a CatchUp (JSON).
// It waits for each peer until that has answered or is suspected, and for at most 3 s in all. A cell that has not synced
// since it started refuses with ErrorAgain.
const CodeCatchUp Code = 0x0C

// CodeAwaitRunner needs read access, and has an empty request and reply. It is refused with ErrorAgain while runnerd is
// starting, so a client sends it before it uses runnerd's own socket.
const CodeAwaitRunner Code = 0x0D

// CatchUp is the reply to CodeCatchUp.
type CatchUp struct {
	// Peers counts the other members of the cluster.
	Peers int `json:"peers"`
	// Living counts the peers that have not been declared dead.
	Living int `json:"living"`
	// Answered counts the peers whose state, as of the request or later, has arrived. They have this cell's state too.
	Answered int `json:"answered"`
}

// Confirms reports whether the cell's state can be taken for the cluster's: a peer has answered, or none is alive.
func (c CatchUp) Confirms() bool { return c.Answered > 0 || c.Living == 0 }

package client

// CellFlags describe the cell that the launcher starts.
type CellFlags struct {
	Hostname   string
	KeysMax    uint32
	Config     string
	Disabled   []string
	Directory  string
	Bind       string
	Advertises []string
	Joins      []string
	TokenFile  string
	Token      string // content of TokenFile, once read
	Connecting bool   // the cell is started by connect
	Window     string
	Labels     []string
	User       string
	Policy     string
	Accounts   string // registry credentials file
	Driver     string
}

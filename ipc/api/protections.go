package api

// CodeWaive needs write access. It takes the name of a protection that no cell provides any more, and makes the cluster
// stop expecting it. It returns nothing.
const CodeWaive Code = 0x79

// Values of Protection.Name.
const (
	ProtectionBackups       = "backups"
	ProtectionNotifications = "notifications"
)

// Protection is a safeguard that host policies provide. Once a cluster has had one, its absence is an alarm until an
// operator waives it.
type Protection struct {
	Name string `json:"name"`
	// Cells has the IDs of the members that provide it, including those that are down.
	Cells []string `json:"cells"`
}

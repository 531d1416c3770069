package volumes

import (
	"strings"

	"colloid.net/cli/client"
	"colloid.net/ipc/api"
)

// RevocationWarning returns the warning for a restore in a cluster that has revoked a host, or "".
//
// A snapshot's time and author are the word of the volume's owner, and any member can make itself the owner. So neither shows
// that a state is from before a break-in, and the warning does not depend on them.
func RevocationWarning(status *api.Status) string {
	var hosts []string
	for _, cell := range status.Cells {
		if cell.Revoked {
			hosts = append(hosts, client.CellName(status, cell.ID))
		}
	}
	if len(hosts) == 0 {
		return ""
	}

	return "warning: a revoked host (" + strings.Join(hosts, ", ") + ") could have written this data while it was a member, and could " +
		"have given it a false time. If you are undoing a break-in, check the restored files, or use a copy that the host could not change"
}

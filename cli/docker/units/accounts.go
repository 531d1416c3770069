package units

import (
	"context"
	"fmt"
	"os/user"
	"regexp"
	"strings"

	"colloid.net/cli/asroot"
)

// managerName matches the unit that runs the `systemctl --user` units of an account.
var managerName = regexp.MustCompile(`^user@(\d+)\.service$`)

// ofAccounts returns the units of each account whose manager is active in system, the output of `systemctl show`. An account
// whose units start at a boot always has an active manager. unseen gets the error for each manager that does not answer.
func ofAccounts(ctx context.Context, root *asroot.Runner, system string, unseen func(error)) (all []Unit) {
	for block := range strings.SplitSeq(system, "\n\n") {
		p := propertiesIn(block)
		match := managerName.FindStringSubmatch(p.get("Id"))
		if match == nil || p.get("ActiveState") != "active" {
			continue
		}

		id, name := match[1], match[1]
		if account, err := user.LookupId(id); err == nil {
			name = account.Username
		}

		text, err := askManager(ctx, root, id)
		if err != nil {
			unseen(fmt.Errorf("cannot list the `systemctl --user` units of %s: %w", name, err))
			continue
		}

		for _, u := range Parse(string(text)) {
			u.Account = name
			all = append(all, u)
		}
	}
	return all
}

// askManager runs systemctl as the account with an ID, because systemctl does not trust the manager of another. The account can
// read the environment of that process, so it gets nothing of root's.
func askManager(ctx context.Context, root *asroot.Runner, id string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	words := []string{"env", "-i", "XDG_RUNTIME_DIR=/run/user/" + id, "setpriv", "--reuid=" + id, "--regid=65534", "--clear-groups",
		"systemctl", "--user"}
	return root.Output(ctx, append(words, showServices()...)...)
}

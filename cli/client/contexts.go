package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
)

// LocalContext is the reserved name of the context that selects this host's cell.
const LocalContext = "local"

// Context describes how to reach a cluster. Only the operator adds destinations to it, and never a cell.
type Context struct {
	// Name is empty for the cells of --ssh.
	Name string `json:"-"`
	// Cluster is the cluster's ID. A host that belongs to another cluster is skipped. Empty matches any.
	Cluster string `json:"cluster,omitempty"`
	// Root is the cluster's root key when a change was first signed for it, or zero. No cell can replace it.
	Root trust.Key `json:"root,omitzero"`
	// Cells are tried in order. The one that answered last comes first.
	Cells []ssh.Destination `json:"cells"`
	// IDs has the ID of each host's cell, from the cluster file or from when the host first answered.
	IDs map[ssh.Destination]string `json:"ids,omitempty"`
	// Revoked lists the cells that are known to be revoked, so that no outdated cluster file brings their hosts back.
	Revoked []string `json:"revoked,omitempty"`
	// File is the absolute path of the cluster file, or empty.
	File string `json:"file,omitempty"`
	// User, if set, logs in to the hosts of the cluster file in place of the users that it names.
	User string `json:"user,omitempty"`
	// Packages is the directory or URL from which the hosts were last installed.
	Packages string `json:"packages,omitempty"`
	// PackagesKey is the OpenSSH public key that must have signed the packages at a URL.
	PackagesKey string `json:"packages_key,omitempty"`
	// Local is set if the operator works on one of the hosts, which then needs no SSH.
	Local LocalHost `json:"local,omitzero"`
}

// LocalHost says which host of a context is the operator's own machine.
type LocalHost struct {
	Host string `json:"host"` // as in its destination
	// Machine is that host's machine ID. A copy of the context must not make another machine run the host's commands.
	Machine string `json:"machine"`
}

// MachineID returns the machine-id(5) of this machine, or "".
func MachineID() string {
	text, _ := os.ReadFile("/etc/machine-id")
	return strings.TrimSpace(string(text))
}

// IsLocal reports whether a destination is this machine. c may be nil.
func (c *Context) IsLocal(d ssh.Destination) bool {
	if c == nil || c.Local.Machine == "" {
		return false
	}
	return d.Host == c.Local.Host && d.Port == 0 && c.Local.Machine == MachineID()
}

// Reach returns the destination on which to start the commands for a host.
func (a *App) Reach(d ssh.Destination) ssh.Destination {
	if target, _ := a.Target(); target.IsLocal(d) {
		return d.Locally()
	}
	return d
}

// Contexts is the content of contexts.json in the operator's configuration directory.
type Contexts struct {
	Current string              `json:"current,omitempty"` // empty selects the local cell
	All     map[string]*Context `json:"contexts"`
	// Reboots has the progress of each unfinished `colloid cells reboot`, by cell ID.
	Reboots map[string]Reboot `json:"reboots,omitempty"`
}

// Reboot is how far `colloid cells reboot` has got with one host.
type Reboot struct {
	// Drained is set from before the command drains the host until it has uncordoned it.
	Drained bool `json:"drained,omitempty"`
	// The next three are set when the reboot is requested: the old boot ID, the time, and the command that has run before.
	BootID    string    `json:"boot_id,omitempty"`
	Requested time.Time `json:"requested,omitzero"`
	Command   string    `json:"command,omitempty"`
}

// ForgetRebootDrain records that the operator has drained or uncordoned a cell by hand. A later `colloid cells reboot` then does not
// take the cell's drain for one that an unfinished run has left.
func (a *App) ForgetRebootDrain(cell string) {
	contexts, err := a.Contexts()
	if err != nil || !contexts.Reboots[cell].Drained {
		return
	}

	progress := contexts.Reboots[cell]
	progress.Drained = false
	if err := a.SaveReboot(cell, progress); err != nil {
		a.Talk("warning: %v", err)
	}
}

// SaveReboot stores how far `colloid cells reboot` has got with a cell's host.
func (a *App) SaveReboot(cell string, progress Reboot) error {
	return a.UpdateContexts(func(contexts *Contexts) error {
		if contexts.Reboots == nil {
			contexts.Reboots = map[string]Reboot{}
		}
		contexts.Reboots[cell] = progress
		return nil
	})
}

// configDirectory returns the directory of the operator's own files, or "" if the operator has no home directory.
func (a *App) configDirectory() string {
	if base := a.Variable("XDG_CONFIG_HOME"); base != "" {
		return filepath.Join(base, "colloid")
	}
	if home := cmp.Or(a.Variable("HOME"), a.Variable("USERPROFILE")); home != "" {
		return filepath.Join(home, ".config", "colloid")
	}
	return ""
}

const contextsName = "contexts.json"

// Contexts reads the operator's contexts. Without a file there are none.
func (a *App) Contexts() (*Contexts, error) {
	contexts := &Contexts{All: map[string]*Context{}}
	if a.configDirectory() == "" {
		return contexts, nil
	}

	path := filepath.Join(a.configDirectory(), contextsName)
	text, err := os.ReadFile(path)

	// A service's user may be unable to enter the home directory that it has inherited.
	_, directoryErr := os.Stat(a.configDirectory())
	if errors.Is(err, fs.ErrNotExist) || directoryErr != nil {
		return contexts, nil
	}
	if err == nil {
		err = json.Unmarshal(text, contexts)
	}
	if err != nil {
		return nil, exit.Errorf(exit.Usage, "read %s: %w\n  Correct or remove the file.", path, err)
	}

	if contexts.All == nil {
		contexts.All = map[string]*Context{}
	}

	for name, c := range contexts.All {
		if c == nil {
			return nil, exit.Errorf(exit.Usage, "read %s: context %q has no hosts\n  Correct or remove the file.", path, name)
		}
		c.Name = name
	}

	return contexts, nil
}

// Find returns the context with a name.
func (c *Contexts) Find(name string) (*Context, error) {
	if found := c.All[name]; found != nil {
		return found, nil
	}
	return nil, exit.Errorf(exit.Usage, "context %q not found%s\n  List the contexts and their hosts with `colloid context ls`.", name,
		Suggest(name, slices.Collect(maps.Keys(c.All))))
}

// UpdateContexts applies a change to the operator's contexts and saves them.
func (a *App) UpdateContexts(change func(*Contexts) error) error {
	directory := a.configDirectory()
	if directory == "" {
		return exit.Errorf(exit.Usage, "cannot locate your contexts\n  Set HOME or XDG_CONFIG_HOME.")
	}

	contexts, err := a.Contexts()
	if err != nil {
		return err
	}
	if err := change(contexts); err != nil {
		return err
	}

	text, err := json.MarshalIndent(contexts, "", "  ")
	if err == nil {
		err = WriteOwnFile(filepath.Join(directory, contextsName), append(text, '\n'))
	}
	if err != nil {
		return exit.Errorf(exit.Failed, "save the contexts: %w", err)
	}

	return nil
}

// CheckContextName returns an error if a context cannot have the name.
func CheckContextName(name string) error {
	if name == LocalContext || !workload.ValidName(name) {
		return exit.Errorf(exit.Usage, "invalid context name %.80q\n  Use lowercase letters, digits and hyphens, and not %q.",
			name, LocalContext)
	}
	return nil
}

// Destinations parses SSH destinations and drops repeated ones.
func Destinations(texts []string) ([]ssh.Destination, error) {
	var all []ssh.Destination
	for _, text := range texts {
		d, err := ssh.ParseDestination(text)
		if err != nil {
			return nil, exit.Errorf(exit.Usage, "%w", err)
		}
		if !slices.Contains(all, d) {
			all = append(all, d)
		}
	}

	return all, nil
}

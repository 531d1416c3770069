package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// recordName is the file that lets another process control the cluster.
const recordName = "cluster.json"

// record holds the information needed by Open and Stop.
type record struct {
	Options    Options      `json:"options"`
	Port       int          `json:"port"`
	Operator   netip.Addr   `json:"operator"`
	Namespaces []string     `json:"namespaces"`
	Cells      []cellRecord `json:"cells"`
}

type cellRecord struct {
	Name      string `json:"name"`
	Directory string `json:"directory"`
	Keeper    int    `json:"keeper"`
	Group     string `json:"cgroup"`
	Isolated  bool   `json:"isolated"`
}

// describe saves the cleanup record, so that even a killed demo can be cleaned up.
func (c *Cluster) describe() error {
	r := record{Options: c.options, Port: c.port, Operator: c.Operator(), Namespaces: c.network.names()}
	for _, cell := range c.Cells {
		r.Cells = append(r.Cells, cellRecord{cell.Name, cell.Directory, cell.keeper, cell.group, cell.isolated})
	}

	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}

	path := filepath.Join(c.Directory, recordName)
	if err := os.WriteFile(path+".new", append(text, '\n'), 0o644); err != nil {
		return err
	}

	return os.Rename(path+".new", path)
}

// Find lists the directories of this user's clusters with this name, running or left behind.
func Find(name string) []string {
	found, err := filepath.Glob(filepath.Join(os.TempDir(), name+"-*", recordName))
	if err != nil {
		return nil
	}
	for i, path := range found {
		found[i] = filepath.Dir(path)
	}
	return slices.DeleteFunc(found, func(directory string) bool { return ownedByUs(directory) != nil })
}

func readRecord(directory string) (r record, err error) {
	if err := ownedByUs(directory); err != nil {
		return r, err
	}

	text, err := os.ReadFile(filepath.Join(directory, recordName))
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		return r, fmt.Errorf("read cluster %s: %w", directory, err)
	}

	return r, nil
}

// Open takes control of an IPv4 cluster without routers that another process of the same user started.
func Open(directory string) (*Cluster, error) {
	r, err := readRecord(directory)
	if err != nil {
		return nil, err
	}
	if len(r.Options.Routers) > 0 || !r.Operator.Is4() {
		return nil, fmt.Errorf("open the network of %s: %w", directory, errors.ErrUnsupported)
	}

	r.Options.Log = func(string, ...any) {}
	c := &Cluster{options: r.Options, Directory: directory, port: r.Port, network: loopback{}}
	if len(r.Namespaces) > 0 {
		c.network = &bridged{namespaces: namespaces{filepath.Dir(r.Namespaces[0]), r.Namespaces}, subnet: r.Operator.As4()[2]}
	}

	for i, saved := range r.Cells {
		cell := newCell(c, i)
		cell.group, cell.isolated = saved.Group, saved.Isolated
		if keeperOf(saved.Keeper, cell.Directory) {
			cell.keeper, cell.running = saved.Keeper, true
		}
		c.Cells = append(c.Cells, cell)
	}

	return c, nil
}

// Stop stops and removes a cluster that another process started. Only clusters of the caller's own user are touched.
func Stop(directory string) error {
	if hosts, err := OpenHosts(directory); err == nil {
		return hosts.Close()
	}

	r, err := readRecord(directory)
	if err != nil {
		return err
	}

	problems := []error{membership{directory: consoleDirectory(directory)}.killAll()}
	for _, cell := range r.Cells {
		m := membership{directory: cell.Directory}
		if keeperOf(cell.Keeper, cell.Directory) {
			m.keeper = cell.Keeper
		}

		for _, name := range r.Namespaces {
			if inode, err := namespaceInode(name); err == nil {
				m.namespace = fmt.Sprintf("net:[%d]", inode)
				problems = append(problems, m.killAll())
			}
		}

		legacy := legacyGroups(m.find())
		problems = append(problems, m.killAll(), unmountBelow(cell.Directory), removeGroups(legacy))
	}

	for _, cell := range r.Cells { // the caller may be in another cgroup than the process that started the cell
		if parent := filepath.Dir(cell.Group); filepath.Base(parent) == filepath.Base(directory) {
			problems = append(problems, removeGroups(groupTree(parent)))
		}
	}

	for _, name := range r.Namespaces {
		if within(name, directory) {
			problems = append(problems, deleteNamespace(name))
		}
	}

	problems = append(problems, removeControlGroups(directory), os.RemoveAll(directory))
	return errors.Join(append(problems, leftoverError(Leftovers(directory)))...)
}

// keeperOf guards against PID reuse by checking that the keeper's command line contains the cell's directory.
func keeperOf(id int, directory string) bool {
	line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", id))
	return err == nil && slices.Contains(strings.Split(string(line), "\x00"), directory)
}

func leftoverError(left []string) error {
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("leaked resources: %s", strings.Join(left, "; "))
}

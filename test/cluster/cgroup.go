package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
)

// If cgroup v2 is writable, each cell runs in its own cgroup, so that it can be killed and cleaned up as a unit.

// controlGroupBase returns this process's cgroup v2 directory, or "".
func controlGroupBase() string {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return ""
	}

	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return ""
	}

	root, own := "", ""
	for _, m := range mounts {
		if m.FSType == "cgroup2" {
			root = m.Mountpoint
		}
	}

	for line := range strings.Lines(string(groups)) {
		if path, found := strings.CutPrefix(line, "0::"); found {
			own = strings.TrimSpace(path)
		}
	}

	if root == "" || own == "" {
		return ""
	}

	return filepath.Join(root, own)
}

// controlGroup creates a cell's cgroup and returns its path, or "" if cgroups are unavailable.
func controlGroup(clusterDirectory, cell string) string {
	base := controlGroupBase()
	if base == "" {
		return ""
	}

	path := filepath.Join(base, filepath.Base(clusterDirectory), cell)
	if err := os.MkdirAll(path, 0o755); err != nil {
		return ""
	}

	return path
}

// startInGroup starts a command in a cgroup, or in the current one if the path is "".
func startInGroup(group string, command *exec.Cmd, start func() error) error {
	if group == "" {
		return start()
	}

	directory, err := os.Open(group)
	if err != nil {
		return fmt.Errorf("cgroup: %w", err)
	}
	defer directory.Close()

	command.SysProcAttr.UseCgroupFD = true
	command.SysProcAttr.CgroupFD = int(directory.Fd())
	return start()
}

// groupProcesses lists the processes in a cgroup and its descendants.
func groupProcesses(group string) map[int]bool {
	found := map[int]bool{}
	if group == "" {
		return found
	}

	_ = filepath.WalkDir(group, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() {
			return nil
		}

		text, err := os.ReadFile(filepath.Join(path, "cgroup.procs"))
		if err != nil {
			return nil // removed meanwhile
		}

		for word := range strings.FieldsSeq(string(text)) {
			if id, err := strconv.Atoi(word); err == nil {
				found[id] = true
			}
		}

		return nil
	})

	return found
}

// killGroup kills all processes in a cgroup. Kernels before 5.14 lack cgroup.kill; the caller then kills one by one.
func killGroup(group string) {
	if group == "" {
		return
	}

	file, err := os.OpenFile(filepath.Join(group, "cgroup.kill"), os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer file.Close()

	_, _ = file.WriteString("1")
}

// controlGroups returns a cluster's cgroups, parents before children.
func controlGroups(directory string) (groups []string) {
	for _, base := range slices.Compact([]string{controlGroupBase(), hostGroupBase(), legacyBase("cpu"), legacyBase("memory")}) {
		if base != "" {
			groups = append(groups, groupTree(filepath.Join(base, filepath.Base(directory)))...)
		}
	}
	return groups
}

// legacyBase returns this process's directory in the cgroup v1 hierarchy of a controller, or "".
func legacyBase(controller string) string {
	mounts, _ := mountinfo.GetMounts(nil)
	groups, _ := os.ReadFile("/proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
		if len(fields) == 3 && slices.Contains(strings.Split(fields[1], ","), controller) {
			if root := legacyRoot(mounts, fields[1]); root != "" {
				return filepath.Join(root, fields[2])
			}
		}
	}

	return ""
}

// legacyCPUGroup creates a cell's cgroup in the v1 CPU hierarchy and returns its path, or "" if it cannot. Without it,
// the workloads of all cells share one cgroup, which gets only as much CPU time as a single thread of a test.
func legacyCPUGroup(clusterDirectory, cell string) string {
	base := legacyBase("cpu")
	path := filepath.Join(base, filepath.Base(clusterDirectory), cell)
	if base == "" || os.MkdirAll(path, 0o755) != nil {
		return ""
	}
	_ = os.WriteFile(filepath.Join(filepath.Dir(path), "cpu.shares"), []byte("3072"), 0) // 1024 for each of three cells
	return path
}

// CanLimitMemory reports whether Options.MemoryMiB works here. It needs the memory controller, in cgroup v1 or v2.
func CanLimitMemory() bool {
	return testenv.Has(testenv.Containers) && (legacyBase("memory") != "" || hostGroupBase() != "")
}

// limitedGroup creates a cgroup v2 with a memory limit, and returns it with the leaf in which its processes belong. A runnerd
// that starts in a leaf named "daemon" puts its instances beside that leaf, and so can give them controllers.
func limitedGroup(clusterDirectory, name string, limitMiB int) (group, leaf string, err error) {
	if hostGroupBase() == "" {
		return "", "", errors.New("cannot limit the cell's memory: no cgroup delegates the memory controller")
	}

	parent := filepath.Join(hostGroupBase(), filepath.Base(clusterDirectory))
	group = filepath.Join(parent, name)
	leaf = filepath.Join(group, "daemon")
	if err := os.MkdirAll(leaf, 0o755); err != nil {
		return "", "", err
	}
	if err := os.WriteFile(filepath.Join(parent, "cgroup.subtree_control"), []byte("+cpu +memory +pids"), 0); err != nil {
		return "", "", err
	}

	_ = os.WriteFile(filepath.Join(group, "memory.swap.max"), []byte("0"), 0) // matters only on a machine with swap
	return group, leaf, os.WriteFile(filepath.Join(group, "memory.max"), fmt.Appendf(nil, "%dM", limitMiB), 0)
}

// createGroup creates the cell's cgroup v2, if it can, and returns the cgroup in which its keeper starts.
func (c *Cell) createGroup() (leaf string, err error) {
	if limit := c.cluster.options.MemoryMiB; limit > 0 && legacyBase("memory") == "" {
		c.group, leaf, err = limitedGroup(c.cluster.Directory, c.Name, limit)
		return leaf, err
	}

	c.group = controlGroup(c.cluster.Directory, c.Name)
	return c.group, nil
}

// legacyMemoryGroup is like legacyCPUGroup. Without it, the limit that one cell sets for all its workloads would apply
// to those of the other cells too. If limitMiB is not 0, it limits the whole cell.
func legacyMemoryGroup(clusterDirectory, cell string, limitMiB int) (string, error) {
	base := legacyBase("memory")
	path := filepath.Join(base, filepath.Base(clusterDirectory), cell)
	if base == "" || os.MkdirAll(path, 0o755) != nil {
		if base != "" && limitMiB > 0 {
			return "", errors.New("cannot limit the cell's memory: the cgroup v1 memory hierarchy is not writable")
		}
		return "", nil
	}

	if limitMiB == 0 {
		return path, nil
	}

	_ = os.WriteFile(filepath.Join(path, "memory.swappiness"), []byte("0"), 0) // matters only on a machine with swap
	return path, os.WriteFile(filepath.Join(path, "memory.limit_in_bytes"), fmt.Appendf(nil, "%dM", limitMiB), 0)
}

// LimitProgram takes the running processes of a program out of the limit of Options.MemoryMiB, and gives them their own.
func (c *Cell) LimitProgram(name string, limitMiB int) error {
	group, err := legacyMemoryGroup(c.cluster.Directory, c.Name+"-"+name, limitMiB)
	if legacyBase("memory") == "" {
		_, group, err = limitedGroup(c.cluster.Directory, c.Name+"-"+name, limitMiB)
	}
	if err != nil {
		return err
	}

	processes := c.Running(name)
	if len(processes) == 0 {
		return fmt.Errorf("%s does not run %s", c.Name, name)
	}
	for pid := range processes {
		if err := os.WriteFile(filepath.Join(group, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0); err != nil {
			return err
		}
	}
	return nil
}

func groupTree(top string) []string {
	var found []string
	_ = filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			found = append(found, path)
		}
		return nil
	})
	return found
}

// legacyGroups returns the v1 instance cgroups that contain any of the processes. Their parent is shared with other
// cells.
func legacyGroups(processes []int) []string {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return nil
	}

	found := map[string]bool{}
	for _, id := range processes {
		groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", id))
		if err != nil {
			continue // the process has exited
		}

		for line := range strings.Lines(string(groups)) {
			fields := strings.SplitN(strings.TrimSpace(line), ":", 3)
			if len(fields) != 3 || filepath.Base(filepath.Dir(fields[2])) != "colloid" {
				continue
			}
			if root := legacyRoot(mounts, fields[1]); root != "" {
				found[filepath.Join(root, fields[2])] = true
			}
		}
	}

	return slices.Sorted(maps.Keys(found))
}

// legacyRoot returns the cgroup v1 mount point of the controllers, or "" if there is none.
func legacyRoot(mounts []*mountinfo.Info, controllers string) string {
	for _, m := range mounts {
		if m.FSType == "cgroup" && m.Root == "/" && strings.HasSuffix(","+m.VFSOptions, ","+controllers) {
			return m.Mountpoint
		}
	}

	return ""
}

// removeTries limits the attempts to remove a cgroup whose processes are still exiting.
const removeTries = 100

// removeControlGroups removes the cgroups of a cluster.
func removeControlGroups(directory string) error { return removeGroups(controlGroups(directory)) }

// removeGroups removes empty cgroups, children first.
func removeGroups(groups []string) error {
	var problems []error
	for _, group := range slices.Backward(groups) {
		var err error
		for range removeTries {
			err = unix.Rmdir(group)
			if !errors.Is(err, unix.EBUSY) {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}

		if err != nil && !errors.Is(err, unix.ENOENT) {
			problems = append(problems, fmt.Errorf("remove cgroup %s: %w", group, err))
		}
	}

	return errors.Join(problems...)
}

package sandbox

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Limits on the size of an image's passwd and group files, and on a user's groups.
const (
	accountsMax = 1 << 20
	groupsMax   = 64
)

// Identity is a process's user and groups inside the sandbox.
type Identity struct {
	UID, GID uint32
	Groups   []uint32
	Home     string // from the image's passwd file, "/" without an entry
}

// openFile opens a file of the image.
type openFile func(name string) (*os.File, error)

// resolveUser looks up the configured user in the image. As in Docker, a numeric user need not exist and then has group
// 0.
func resolveUser(c *Config, open openFile) (Identity, error) {
	if c.User == "" {
		id := Identity{UID: c.UID, GID: c.GID, Home: "/"}
		if entry := findEntry(open, "/etc/passwd", 7, func(f []string) bool { return f[2] == fmt.Sprint(c.UID) }); entry != nil {
			id.Home = homeOf(entry)
		}
		return id.withGroups(c, open)
	}

	name, group, hasGroup := strings.Cut(c.User, ":")
	number, isNumber := idNumber(name)
	entry := findEntry(open, "/etc/passwd", 7, func(f []string) bool {
		// A number is always an ID. Otherwise an image could name its root account "1000".
		if isDigits(name) {
			return isNumber && f[2] == fmt.Sprint(number)
		}
		return f[0] == name
	})

	id := Identity{Home: "/"}
	switch {
	case entry != nil:
		uid, okUID := idNumber(entry[2])
		gid, okGID := idNumber(entry[3])
		if !okUID || !okGID {
			return Identity{}, fmt.Errorf("the image's /etc/passwd has no usable ids for user %.50q", name)
		}
		id = Identity{UID: uid, GID: gid, Home: homeOf(entry), Groups: groupsOf(open, entry[0])}
	case isNumber:
		id.UID = number
	case isDigits(name):
		return Identity{}, beyond("user", name, c)
	default:
		return Identity{}, fmt.Errorf("the image has no user %.50q in /etc/passwd", name)
	}

	if hasGroup {
		gid, err := resolveGroup(c, open, group)
		if err != nil {
			return Identity{}, err
		}

		id.GID, id.Groups = gid, nil
	}

	if err := id.check(c); err != nil {
		return id, err
	}

	return id.withGroups(c, open)
}

// withGroups adds the configured supplementary groups.
func (id Identity) withGroups(c *Config, open openFile) (Identity, error) {
	for _, group := range c.Groups {
		gid, err := resolveGroup(c, open, group)
		if err != nil {
			return Identity{}, err
		}
		id.Groups = append(id.Groups, gid)
	}

	return id, nil
}

func resolveGroup(c *Config, open openFile, group string) (uint32, error) {
	gid, isNumber := idNumber(group)
	entry := findEntry(open, "/etc/group", 4, func(f []string) bool { return f[0] == group && !isDigits(group) })
	if entry != nil {
		gid, isNumber = idNumber(entry[2])
	}
	if !isNumber && entry == nil && isDigits(group) {
		return 0, beyond("group", group, c)
	}
	if !isNumber {
		return 0, fmt.Errorf("the image has no group %.50q in /etc/group", group)
	}

	return gid, nil
}

func (id Identity) check(c *Config) error {
	if id.UID >= c.Count || id.GID >= c.Count {
		return fmt.Errorf("the image's user %d or group %d is outside the container's %d mapped IDs: choose from 0 to %d",
			id.UID, id.GID, c.Count, c.Count-1)
	}
	return nil
}

// beyond returns the error for an ID outside the instance's range.
func beyond(kind, number string, c *Config) error {
	return fmt.Errorf("%s %.50s is outside the container's %d mapped IDs: choose one from 0 to %d", kind, number, c.Count, c.Count-1)
}

func isDigits(text string) bool { return text != "" && strings.Trim(text, "0123456789") == "" }

func homeOf(entry []string) string {
	if strings.HasPrefix(entry[5], "/") {
		return entry[5]
	}
	return "/"
}

func idNumber(text string) (uint32, bool) {
	n, err := strconv.ParseUint(text, 10, 31)
	return uint32(n), err == nil
}

// groupsOf returns the supplementary groups of a user.
func groupsOf(open openFile, name string) []uint32 {
	var list []uint32
	findEntry(open, "/etc/group", 4, collectGroups(&list, name))
	return list
}

// collectGroups returns a findEntry predicate that collects the user's groups and never matches.
func collectGroups(list *[]uint32, name string) func([]string) bool {
	return func(f []string) bool {
		for member := range strings.SplitSeq(f[3], ",") {
			gid, ok := idNumber(f[2])
			mapped := ok && gid < IDCount
			if mapped && member == name && len(*list) < groupsMax {
				*list = append(*list, gid)
			}
		}
		return false
	}
}

// findEntry returns the first matching entry in a colon-separated regular file.
func findEntry(open openFile, name string, fields int, fits func([]string) bool) []string {
	file, err := open(name)
	if err != nil {
		return nil
	}
	defer file.Close()

	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil
	}

	return scanEntries(file, fields, fits)
}

func scanEntries(file io.Reader, fields int, fits func([]string) bool) []string {
	lines := bufio.NewScanner(io.LimitReader(file, accountsMax))
	for lines.Scan() {
		entry := strings.Split(lines.Text(), ":")
		isEntry := len(entry) >= fields && entry[0] != "" && !strings.HasPrefix(entry[0], "#")
		if isEntry && fits(entry) {
			return entry
		}
	}

	return nil
}

// openIn returns a function that opens files under root, with symlinks confined to it.
func openIn(root int) openFile {
	return func(name string) (*os.File, error) {
		how := unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC | unix.O_NONBLOCK | unix.O_NOCTTY,
			Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
		fd, err := unix.Openat2(root, name[1:], &how)
		if err != nil {
			return nil, err
		}
		return os.NewFile(uintptr(fd), name), nil
	}
}

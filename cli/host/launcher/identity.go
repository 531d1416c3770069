package launcher

import (
	"errors"
	"fmt"
	"math"
	"os/user"
	"strconv"
	"strings"
)

// SocketGroup has read access to the API socket. It must equal api.GroupRead.
const SocketGroup = "colloid"

// DefaultUser is the account under which meshd runs when the launcher is root.
const DefaultUser = "colloid"

// If the colloid user does not exist, meshd uses the first unassigned UID in a fixed range. It must not share the
// overflow UID with workloads, which could then read the cluster key or signal meshd.
const (
	spareFirst = 61184 // systemd's dynamic user range
	spareCount = 16
)

// Identity is the user and group a child runs as. There is at most one supplementary group.
type Identity struct {
	User, Group uint32
	Name        string // for messages
	// SocketGroup is the GID with read access to the API socket, or 0 if there is none. meshd must be a member to
	// assign the socket to it.
	SocketGroup uint32
}

// lookupSocketGroup finds the group that may use the API socket.
func lookupSocketGroup() uint32 {
	group, err := user.LookupGroup(SocketGroup)
	if err != nil {
		return 0
	}

	number, err := parseID(group.Gid)
	if err != nil {
		return 0
	}

	return number
}

// LookupIdentity resolves meshd's user from a name, UID or UID:GID. Empty text selects the colloid user, or an
// unassigned UID if it does not exist.
func LookupIdentity(text string) (Identity, error) {
	id, err := lookupIdentity(text)
	id.SocketGroup = lookupSocketGroup()
	return id, err
}

func lookupIdentity(text string) (Identity, error) {
	if text == "" {
		return serviceIdentity(DefaultUser, 0)
	}

	uid, gid, pair := strings.Cut(text, ":")
	number, err := parseID(uid)
	if err != nil {
		if pair {
			return Identity{}, fmt.Errorf("--user %q: expected a user name, a UID or UID:GID", text)
		}
		return namedIdentity(text)
	}

	id := Identity{User: number, Group: number, Name: text}
	if pair {
		id.Group, err = parseID(gid)
		if err != nil {
			return Identity{}, fmt.Errorf("--user %q: group id: %w", text, err)
		}
		return id, nil
	}

	if account, err := user.LookupId(uid); err == nil {
		return accountIdentity(account)
	}

	return id, nil
}

// serviceIdentity returns the named account or, if there is none, the first unused ID in the given block of spare IDs.
func serviceIdentity(name string, block int) (Identity, error) {
	if id, err := namedIdentity(name); !errors.As(err, new(user.UnknownUserError)) {
		return id, err
	}

	first := spareFirst + block*spareCount
	for number := first; number < first+spareCount; number++ {
		text := strconv.Itoa(number)
		_, errUser := user.LookupId(text)
		_, errGroup := user.LookupGroupId(text)
		if errUser != nil && errGroup != nil {
			return Identity{User: uint32(number), Group: uint32(number), Name: text}, nil
		}
	}

	return Identity{}, fmt.Errorf("user %s does not exist and no spare UID is free; run `useradd --system %[1]s`", name)
}

func namedIdentity(name string) (Identity, error) {
	account, err := user.Lookup(name)
	if err != nil {
		return Identity{}, fmt.Errorf("user %q: %w", name, err)
	}
	return accountIdentity(account)
}

func accountIdentity(account *user.User) (Identity, error) {
	uid, errUser := parseID(account.Uid)
	gid, errGroup := parseID(account.Gid)
	if err := errors.Join(errUser, errGroup); err != nil {
		return Identity{}, fmt.Errorf("user %q: %w", account.Username, err)
	}
	return Identity{User: uid, Group: gid, Name: account.Username}, nil
}

// parseID accepts decimal ids below the reserved value 2^32-1, which means "unchanged" to the kernel.
func parseID(text string) (uint32, error) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil || n == math.MaxUint32 {
		return 0, fmt.Errorf("%q is not a user or group id", text)
	}
	return uint32(n), nil
}

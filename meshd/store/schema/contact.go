package schema

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"colloid.net/meshd/mesh/wire"
)

// Contact flags.
const (
	FlagBGP       = 1 << 0
	FlagGateway   = 1 << 1
	FlagOCI       = 1 << 2
	FlagWasm      = 1 << 3
	FlagProcess   = 1 << 4
	FlagEphemeral = 1 << 5
	// FlagDegraded marks a cell whose store is full. It is excluded from placement.
	FlagDegraded = 1 << 6
	// FlagShuttingDown marks a cell whose runnerd is stopping all instances, and starts none. It is placement's last resort.
	FlagShuttingDown = 1 << 7
	// FlagForbidsOCI, FlagForbidsWasm and FlagForbidsProcess mark runtimes that host policy disables.
	FlagForbidsOCI     = 1 << 8
	FlagForbidsWasm    = 1 << 9
	FlagForbidsProcess = 1 << 10
	// FlagUnsupervised marks a cell whose runnerd is down. Placement ignores it because the instances keep running.
	FlagUnsupervised = 1 << 11
	// FlagClusterPorts marks a cell that publishes ports for the cluster, so that instances do not reserve them there.
	FlagClusterPorts = 1 << 12
	// FlagFirewalled marks a cell on which another firewall drops all container traffic. It is placement's last resort.
	FlagFirewalled = 1 << 13
	// FlagDiskFull marks a cell whose disk has no room for images and containers. It is placement's last resort.
	FlagDiskFull = 1 << 14
	// FlagLowMTU marks a cell that recently exceeded a path MTU. Large datagrams sent to it may be lost silently.
	FlagLowMTU = 1 << 15
	// FlagEdits is always set. A cell of format 3 takes no edit while any member lacks it.
	FlagEdits = 1 << 16
	// FlagRestarting marks a cell that has announced the restart of a daemon.
	FlagRestarting = 1 << 23
	// RestartCountMask selects a wrapping count of announced restarts, which tells one announcement from the next.
	RestartCountMask = 0xff * RestartCountUnit
	RestartCountUnit = 1 << 24
)

// CandidatesMax limits the addresses in a contact.
const CandidatesMax = 4

// HomeRelaysMax limits the home relays in a contact.
const HomeRelaysMax = 2

// Candidate is an address at which a cell may be reachable.
type Candidate struct {
	Address netip.AddrPort
	Reach   wire.Reach
}

// CellContact is the value of health.<id>.contact.
type CellContact struct {
	SecretHash uint64 // hash of the identity secret; distinguishes machines with the same ID
	ClusterID  uint64
	Flags      uint32
	VersionMin uint8
	VersionMax uint8
	Features   uint32
	KeysMax    uint32 // the cell's key limit
	Arch       string
	Hostname   string
	Software   string // software version, for display
	Candidates []Candidate
	// Reach is the cell's reachability, as measured by dial-back.
	Reach wire.Reach
	// HomeRelays relay for this cell when there is no direct path, best first. A ReachRelayed cell with none is
	// excluded from placement.
	HomeRelays []wire.CellID
	Labels     [][2]string // sorted by name
	// Revocations is the number of revoked cells that the cell knew of when it last moved to a new incarnation for them.
	Revocations uint32
}

const (
	tagSecret      = 1
	tagCluster     = 2
	tagFlags       = 3
	tagVersions    = 4
	tagFeatures    = 5
	tagKeysMax     = 6
	tagArch        = 7
	tagHostname    = 8
	tagSoftware    = 9
	tagCandidate   = 10
	tagLabel       = 11
	tagReach       = 12
	tagHomeRelay   = 13
	tagRevocations = 14
	candidateSize  = 19
)

const contactSingle tags = 1<<tagSecret | 1<<tagCluster | 1<<tagFlags | 1<<tagVersions |
	1<<tagFeatures | 1<<tagKeysMax | 1<<tagArch | 1<<tagHostname | 1<<tagSoftware | 1<<tagReach | 1<<tagRevocations

// LabelSizeMax is the maximum length of "name=value", in bytes.
const LabelSizeMax = 128

// ValidLabel reports whether a label can be published: a name of printable ASCII without "=", a value
// of printable ASCII, together at most LabelSizeMax bytes.
func ValidLabel(name, value string) bool {
	if name == "" || strings.Contains(name, "=") || len(name)+1+len(value) > LabelSizeMax {
		return false
	}
	_, errName := textOf([]byte(name))
	_, errValue := textOf([]byte(value))
	return errName == nil && errValue == nil
}

// AppendCellContact appends the encoding of c to dst. It truncates the architecture to 16 bytes, the hostname to 63 and
// the software version to 31, and makes them printable. It sorts the labels and omits those that are invalid,
// duplicated or beyond the 512-byte value limit.
//
// It panics if peers would reject the contact: too many candidates, an unusable address, or VersionMin > VersionMax.
func AppendCellContact(dst []byte, c CellContact) []byte {
	if len(c.Candidates) > CandidatesMax {
		panic("state: too many candidate addresses")
	}
	if len(c.HomeRelays) > HomeRelaysMax || c.Reach > wire.ReachRelayed {
		panic("state: invalid home relays or reachability")
	}
	if c.VersionMin > c.VersionMax {
		panic("state: minimum version exceeds the maximum")
	}

	start := len(dst)
	dst = append(dst, valueVersion)
	dst = appendTLV64(dst, tagSecret, c.SecretHash)
	dst = appendTLV64(dst, tagCluster, c.ClusterID)
	dst = appendTLV32(dst, tagFlags, c.Flags)
	dst = appendTLV(dst, tagVersions, []byte{c.VersionMin, c.VersionMax})
	dst = appendTLV32(dst, tagFeatures, c.Features)
	dst = appendTLV32(dst, tagKeysMax, c.KeysMax)
	dst = appendTLV(dst, tagArch, Printable(c.Arch, 16))
	dst = appendTLV(dst, tagHostname, Printable(c.Hostname, 63))

	dst = appendTLV(dst, tagSoftware, Printable(c.Software, 31))
	for _, candidate := range c.Candidates {
		if !candidate.valid() {
			panic("state: candidate without a usable address: " + candidate.Address.String())
		}
		raw := candidate.Address.Addr().As16()
		field := binary.BigEndian.AppendUint16(raw[:], candidate.Address.Port())
		dst = appendTLV(dst, tagCandidate, append(field, byte(candidate.Reach)))
	}

	var tail []byte // follows the labels, which get the remaining space
	if c.Reach != wire.ReachUnknown {
		tail = appendTLV(tail, tagReach, []byte{byte(c.Reach)})
	}

	for _, home := range c.HomeRelays {
		tail = appendTLV64(tail, tagHomeRelay, uint64(home))
	}

	if c.Revocations != 0 {
		tail = appendTLV32(tail, tagRevocations, c.Revocations)
	}

	labels := slices.SortedStableFunc(slices.Values(c.Labels), func(a, b [2]string) int {
		return strings.Compare(a[0], b[0])
	})
	last := ""

	for _, label := range labels {
		size := 2 + len(label[0]) + 1 + len(label[1])
		if label[0] == last || !ValidLabel(label[0], label[1]) || len(dst)-start+size+len(tail) > wire.ValueMax {
			continue
		}
		last = label[0]
		dst = appendTLV(dst, tagLabel, []byte(label[0]+"="+label[1]))
	}

	return append(dst, tail...)
}

// valid reports whether the candidate may be published. Loopback is allowed; readers filter it with wire.Options.
func (c Candidate) valid() bool { return c.Check() == nil }

// Check returns an error if the candidate's address is unusable. Check operator input before encoding it.
func (c Candidate) Check() error {
	// Reuse the contact rules with an arbitrary valid ID.
	return wire.Contact{ID: 1, Address: c.Address, Reach: c.Reach}.Check(wire.Options{Loopback: true})
}

// ParseCellContact decodes a contact, skipping unknown tags. It rejects candidates that fail Check.
func ParseCellContact(value []byte) (CellContact, error) {
	var c CellContact
	err := eachTLV(value, contactSingle, func(tag byte, field []byte) (err error) {
		switch tag {
		case tagSecret:
			c.SecretHash, err = uint64Of(field)
		case tagCluster:
			c.ClusterID, err = uint64Of(field)
		case tagFlags:
			c.Flags, err = uint32Of(field)
		case tagVersions:
			if len(field) != 2 || field[0] > field[1] {
				return errTLV
			}
			c.VersionMin, c.VersionMax = field[0], field[1]
		case tagFeatures:
			c.Features, err = uint32Of(field)
		case tagKeysMax:
			c.KeysMax, err = uint32Of(field)
		case tagArch:
			c.Arch, err = textOf(field)
		case tagHostname:
			c.Hostname, err = textOf(field)
		case tagSoftware:
			c.Software, err = textOf(field)
		case tagCandidate:
			return c.addCandidate(field)
		case tagReach:
			// ReachUnknown is encoded by leaving the field out.
			if len(field) != 1 || wire.Reach(field[0]) == wire.ReachUnknown || wire.Reach(field[0]) > wire.ReachRelayed {
				return errTLV
			}
			c.Reach = wire.Reach(field[0])
		case tagHomeRelay:
			return c.addHomeRelay(field)
		case tagRevocations:
			c.Revocations, err = uint32Of(field)
		case tagLabel:
			return c.addLabel(field)
		}

		return err
	})
	if err != nil {
		return CellContact{}, err
	}

	return c, nil
}

// addCandidate decodes a candidate: address (16 bytes), port (2) and reachability (1).
func (c *CellContact) addCandidate(field []byte) error {
	if len(field) != candidateSize || len(c.Candidates) == CandidatesMax {
		return errTLV
	}

	address := netip.AddrFrom16([16]byte(field)).Unmap()
	port := binary.BigEndian.Uint16(field[16:])
	candidate := Candidate{netip.AddrPortFrom(address, port), wire.Reach(field[18])}
	if !candidate.valid() {
		return errTLV
	}

	c.Candidates = append(c.Candidates, candidate)
	return nil
}

func (c *CellContact) addHomeRelay(field []byte) error {
	id, err := uint64Of(field)
	home := wire.CellID(id)
	if err != nil || !home.Valid() {
		return errTLV
	}
	if len(c.HomeRelays) == HomeRelaysMax || slices.Contains(c.HomeRelays, home) {
		return errTLV
	}

	c.HomeRelays = append(c.HomeRelays, home)
	return nil
}

func (c *CellContact) addLabel(field []byte) error {
	name, value, ok := strings.Cut(string(field), "=")
	if !ok || !ValidLabel(name, value) {
		return errTLV
	}
	if n := len(c.Labels); n > 0 && c.Labels[n-1][0] >= name {
		return errTLV // names must be sorted and unique
	}

	c.Labels = append(c.Labels, [2]string{name, value})
	return nil
}

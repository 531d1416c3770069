package snapshot

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/workload"
	"colloid.net/meshd/clock"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/wire"
)

// replicasMax leaves room for the extra member that the set has while one replaces another.
const replicasMax = workload.ReplicationFactorMax + 1

// Ballot names a period of ownership. Epoch 0 is a claim to create the volume.
type Ballot struct {
	Epoch uint64
	Owner wire.CellID
}

func (b Ballot) compare(other Ballot) int {
	return cmp.Or(cmp.Compare(b.Epoch, other.Epoch), cmp.Compare(b.Owner, other.Owner))
}

// Position orders snapshots. The zero value precedes all of them.
type Position struct {
	Ballot
	Number uint64
}

// Compare returns a negative number if p is older than other, and a positive one if it is newer.
func (p Position) Compare(other Position) int {
	return cmp.Or(p.compare(other.Ballot), cmp.Compare(p.Number, other.Number))
}

func (p Position) before(other Position) bool { return p.Compare(other) < 0 }

// Snapshot describes a snapshot that volumed holds.
type Snapshot struct {
	Position
	ID    [32]byte
	Time  int64 // Unix nanoseconds
	Bytes uint64
	Used  bool // it or an ancestor has files
}

// config is the ownership and replica set of a group. Only its owner, or the winner of an election, makes a new one.
type config struct {
	Cluster uint64
	UID     uint64 // distinguishes a volume from a removed one of the same name
	Ballot
	Version  uint32            // counts changes within the epoch
	Policy   workload.Failover // never FailoverDefault
	Factor   uint8
	Sole     bool   // neither this config nor an earlier one allows a takeover, so the owner needs no lease
	Extended bool   // a replica is restarting, so leases and promises last controller.RestartGrace longer
	Delay    uint16 // failover_after, in seconds
	MaxLoss  uint32 // seconds
	Replicas [replicasMax]wire.CellID
	Deposed  Ballot // the ownership that this owner ended by an automatic takeover, or zero
	// Tenure is the epoch of the automatic takeover from which this ownership descends by planned moves, or 0 if it
	// descends from the volume's creation or a promotion. When a partition heals under ap, the earlier tenure continues.
	Tenure uint32
	Base   Position // the owner must have at least this snapshot
	// LostFrom and LostTo bound the writes that the last failover lost, in Unix nanoseconds.
	LostFrom, LostTo int64
	Unfenced         bool // the previous owner may have gone on writing after LostTo
	Returned         bool // the owner has the lost writes again, but no second cell does yet
}

func (c *config) newer(other *config) bool {
	return cmp.Or(c.compare(other.Ballot), cmp.Compare(c.Version, other.Version)) > 0
}

// delay returns how long the owner must be silent before another cell takes over.
func (c *config) delay() time.Duration {
	return time.Duration(max(c.Delay, workload.FailoverAfterMin)) * time.Second
}

// lease returns how long the owner may write after sending a heartbeat that a majority acknowledged. It is at least a
// second shorter than the delay, which leaves time for clock drift and for freezing the workload.
func (c *config) lease() time.Duration { return workload.LeaseFor(uint32(c.Delay)) }

// extension returns the time that a planned restart adds to leases and promises.
func (c *config) extension() time.Duration {
	if c.Extended {
		return controller.RestartGrace
	}
	return 0
}

// promise returns how long a replica withholds its vote from other cells after it has heard from the owner.
func (c *config) promise() time.Duration { return c.delay() + c.extension() }

func (c *config) maxLoss() time.Duration { return time.Duration(c.MaxLoss) * time.Second }

// boundsLoss reports whether automatic takeovers are possible and subject to max_loss.
func (c *config) boundsLoss() bool { return c.Policy == workload.FailoverQuorum && !c.needsOwnerVote() }

func (c *config) members() []wire.CellID {
	if n := slices.Index(c.Replicas[:], 0); n >= 0 {
		return c.Replicas[:n:n]
	}
	return c.Replicas[:]
}

func (c *config) has(id wire.CellID) bool { return slices.Contains(c.members(), id) }
func (c *config) majority() int           { return len(c.members())/2 + 1 }

// valid reports whether the members are distinct and include the owner.
func (c *config) valid() bool {
	for i, id := range c.members() {
		if slices.Contains(c.Replicas[:i], id) {
			return false
		}
	}
	return c.has(c.Owner)
}

func (c *config) setMembers(members ...wire.CellID) {
	var replicas [replicasMax]wire.CellID
	copy(replicas[:], members)
	c.Replicas = replicas
}

// count returns the number of members that satisfy a condition.
func (c *config) count(condition func(wire.CellID) bool) (n int) {
	for _, id := range c.members() {
		if condition(id) {
			n++
		}
	}
	return n
}

// needsOwnerVote reports whether every election under this config needs the owner's vote.
func (c *config) needsOwnerVote() bool {
	n := len(c.members())
	majorityNeedsOwner := c.Policy == workload.FailoverQuorum && n == 2
	return n == 1 || c.Policy == workload.FailoverNone || majorityNeedsOwner
}

// durable is the state that volumed stores beside the data. Nothing is sent or published before it is saved.
type durable struct {
	Config   config
	Vote     Ballot // the last vote of this cell
	Promised uint64 // the highest epoch in which it voted for another cell
	Fresh    bool   // this owner needs no existing data; cleared by the first snapshot
	// LeaseLimit bounds the end of every lease that this cell has granted in the config's epoch, on the owner's clock.
	LeaseLimit int64
}

// report is the value of volume.<group>.rep.<cell>, followed by the text of a problem.
type report struct {
	Config config
	Head   Snapshot
	Used   bool // the live directory has held data
	// Offline is set if volumed is not running, the copy is missing, or the cell is an owner that lacks its data.
	Offline, Damaged bool
	Branches         uint16
	// Current is the last moment at which a snapshot equalled the live directory, on the owner's clock. The owner
	// reports it for Committed. Another replica reports it for Head, together with the latest time at which a lease
	// that it granted can end, but only while the owner is silent.
	Current, LeaseEnd int64

	// The rest is set by the owner.
	Committed     Position
	CommittedTime int64
	MovingTo      wire.CellID
	Serving       bool // the live directory is open and leased
	Stable        bool // a majority has this config and a snapshot of this epoch is committed
	Behind        bool // the committed snapshot is too old
	Strained      bool // snapshots pause the workload for most of the time that they may
	Resting       bool // no workload uses the volume, and its last writes are committed
}

type evidence struct {
	report
	cell    wire.CellID
	problem string
}

type kind uint8

const (
	kindHeartbeat kind = iota + 1 // from the owner to each replica
	kindAck
	kindPoll // asks whether a vote would be granted, and changes nothing
	kindPollReply
	kindVote
	kindVoteReply
	kindClaim // asks whether the receiver knows of no other volume with this name
	kindClaimReply
	kindStop  // the owner's meshd was stopped, and may be started again
	kindForce // an operator makes the receiver the owner
)

// reply returns the kind of the answer to a poll, a request for a vote or a claim.
func (k kind) reply() kind { return k + 1 }

// message is the payload of a VOLUME datagram, followed by the group's name.
type message struct {
	Kind   kind
	Config config
	Head   Snapshot
	Epoch  uint64        // epoch of a poll or vote
	Floor  uint64        // in a reply: the lowest epoch that the sender accepts
	Sent   clock.Instant // heartbeat send time on the owner's clock; 0 requests no lease

	Committed Position
	Captured  int64 // when the owner's live directory last equalled its head
	LeaseEnd  int64 // on the owner's clock: the end of the requested lease, or in a reply of the last one granted

	Granted          bool // heartbeat: it asks for a lease; ack: the epoch is accepted; reply: the sender agrees
	Staged           bool // heartbeat: unpack the head; ack: it is unpacked
	Prepared         bool // heartbeat: the owner's instances can outlast a restart
	Keep             bool // heartbeat: keep the live directory, because the volume may be given back
	Used             bool
	Failing, Damaged bool // ack: the replica has a problem; its head lacks chunks. Both count only with Granted
	Empty            bool // force: the operator accepts an empty volume
}

const formatVersion = 1

// encode appends text to a fixed-size record.
func encode(record any, text string) []byte {
	raw, _ := binary.Append([]byte{formatVersion}, binary.BigEndian, record) // cannot fail for a fixed size
	return append(raw, text[:min(len(text), wire.ValueMax-len(raw))]...)
}

func decode(raw []byte, record any) (text string, ok bool) {
	if len(raw) == 0 || raw[0] != formatVersion {
		return "", false
	}
	n, err := binary.Decode(raw[1:], binary.BigEndian, record)
	return strings.ToValidUTF8(string(raw[1+n:]), ""), err == nil
}

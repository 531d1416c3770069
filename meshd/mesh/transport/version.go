package transport

import (
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/schema"
)

// Versions are mixed during an upgrade. Each contact lists its cell's supported protocol versions, and messages use the
// highest common one. A contact can be stale after an upgrade or downgrade, so an observed version overrides it for a
// limited time. The override is not extended; otherwise two cells that each think the other is old would never find
// out.

const (
	// observedVersionTTL is how long the version of a received datagram overrides a contact.
	observedVersionTTL = 10 * time.Second
	// observedVersionsMax limits the table of observed versions, which is cleared when full.
	observedVersionsMax = 256
)

// observedVersion is a version that a peer used, contrary to its contact.
type observedVersion struct {
	version uint8
	until   clock.Instant
}

// VersionsOf returns a contact's supported versions.
func VersionsOf(contact *schema.CellContact) wire.Versions {
	return wire.Versions{Min: contact.VersionMin, Max: contact.VersionMax}
}

// versionFor returns the protocol version to use with a peer. For an unknown peer it varies the version, relying on
// retransmission.
func (t *Transport) versionFor(to wire.CellID) (version uint8, ok bool) {
	own := t.config.Versions
	if len(t.observedVersion) > 0 {
		if s, heard := t.observedVersion[to]; heard && !s.until.Reached(t.host.Now()) {
			return s.version, true
		}
	}

	if versions, said := t.contactVersions(to); said {
		return own.Common(versions)
	}
	if version := t.Pending.version(to); own.Includes(version) {
		return version, true
	}
	if own.Min == own.Max {
		return own.Max, true
	}

	return own.Min + uint8(t.config.Random.UintN(uint(own.Max-own.Min)+1)), true
}

// contactVersions returns the versions in a cell's contact, or false if it has no contact.
func (t *Transport) contactVersions(id wire.CellID) (wire.Versions, bool) {
	if m := t.members.Get(id); m != nil {
		return m.Versions, true
	}
	if contact := t.host.Contact(id); contact != nil { // a departed cell
		return VersionsOf(contact), true
	}
	return wire.Versions{}, false
}

// heardVersion records the version of an authenticated datagram if it is unexpected.
func (t *Transport) heardVersion(sender wire.CellID, version uint8) {
	versions, said := t.contactVersions(sender)
	if !said {
		return // pending peers store theirs with the address
	}

	expected, ok := t.config.Versions.Common(versions)
	if ok && version == expected && len(t.observedVersion) == 0 {
		return
	}

	s, heard := t.observedVersion[sender]
	switch {
	case ok && version == expected:
		if heard {
			delete(t.observedVersion, sender)
		}
	case heard && s.version == version && !s.until.Reached(t.host.Now().Add(-observedVersionGap)):
	default:
		if t.observedVersion == nil || len(t.observedVersion) >= observedVersionsMax {
			t.observedVersion = make(map[wire.CellID]observedVersion)
		}
		t.observedVersion[sender] = observedVersion{version, t.host.Now().Add(observedVersionTTL)}
	}
}

// observedVersionGap is how long the contact is trusted between two overrides.
const observedVersionGap = time.Second

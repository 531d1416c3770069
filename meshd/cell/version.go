package cell

import (
	"fmt"
	"time"

	"colloid.net/meshd/clock"
	"colloid.net/meshd/state"
	"colloid.net/meshd/wire"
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

// versionsOf returns a contact's supported versions, defaulting to the first version.
func versionsOf(contact *state.CellContact) wire.Versions {
	if contact.VersionMax == 0 {
		return wire.Versions{Min: 1, Max: 1}
	}
	return wire.Versions{Min: contact.VersionMin, Max: contact.VersionMax}
}

// versionFor returns the protocol version to use with a peer. For an unknown peer it varies the version, relying on
// retransmission.
func (c *Cell) versionFor(to wire.CellID) (version uint8, ok bool) {
	own := c.config.Versions
	if len(c.observedVersion) > 0 {
		if s, heard := c.observedVersion[to]; heard && !s.until.Reached(c.now) {
			return s.version, true
		}
	}
	if versions, said := c.contactVersions(to); said {
		return own.Common(versions)
	}
	if version := c.guests.version(to); own.Includes(version) {
		return version, true
	}
	if own.Min == own.Max {
		return own.Max, true
	}
	return own.Min + uint8(c.config.Random.UintN(uint(own.Max-own.Min)+1)), true
}

// contactVersions returns the versions in a cell's contact, or false if it has no contact.
func (c *Cell) contactVersions(id wire.CellID) (wire.Versions, bool) {
	if m := c.members.Get(id); m != nil {
		return m.Versions, true
	}
	if view := c.views.cells[id]; view != nil && view.hasContact { // a departed cell
		return versionsOf(&view.contact), true
	}
	return wire.Versions{}, false
}

// heardVersion records the version of an authenticated datagram if it is unexpected.
func (c *Cell) heardVersion(sender wire.CellID, version uint8) {
	versions, said := c.contactVersions(sender)
	if !said {
		return // pending peers store theirs with the address
	}
	expected, ok := c.config.Versions.Common(versions)
	if ok && version == expected && len(c.observedVersion) == 0 {
		return
	}
	s, heard := c.observedVersion[sender]
	switch {
	case ok && version == expected:
		if heard {
			delete(c.observedVersion, sender)
		}
	case heard && s.version == version && !s.until.Reached(c.now.Add(-observedVersionGap)):
	default:
		if c.observedVersion == nil || len(c.observedVersion) >= observedVersionsMax {
			c.observedVersion = make(map[wire.CellID]observedVersion)
		}
		c.observedVersion[sender] = observedVersion{version, c.now.Add(observedVersionTTL)}
	}
}

// observedVersionGap is how long the contact is trusted between two overrides.
const observedVersionGap = time.Second

// countUnknown counts a datagram that was dropped because of its version or its type.
func (c *Cell) countUnknown(header wire.Header, err error) {
	switch err {
	case wire.ErrVersion:
		c.counters.otherVersion++
	case wire.ErrType:
		c.counters.unknownTypes[header.Type]++
	default:
		c.counters.malformed++
	}
}

// versionAlarms adds an alarm for each incompatible cell.
func (c *Cell) versionAlarms(add func(severity, text, hint string)) {
	for _, id := range c.cellIDs() {
		view := c.views.cells[id]
		if id == c.config.Self || view.hasStatus && view.status.Life == state.Gone {
			continue
		}
		if view.contactNewer {
			add("critical", "cell "+id.String()+" requires features that this version lacks: the cells cannot communicate",
				"upgrade this cell")
			continue
		}
		if !view.hasContact {
			continue
		}
		theirs := versionsOf(&view.contact)
		if _, ok := c.config.Versions.Common(theirs); ok {
			continue
		}
		older := "upgrade this cell"
		if theirs.Max < c.config.Versions.Min {
			older = "upgrade that cell"
		}
		add("critical", fmt.Sprintf("cell %s supports protocol versions %d to %d and this cell %d to %d: they cannot "+
			"communicate", id, theirs.Min, theirs.Max, c.config.Versions.Min, c.config.Versions.Max), older)
	}
}

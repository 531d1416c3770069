package sim

import (
	"fmt"
	"time"

	"colloid.net/meshd/cell"
	"colloid.net/meshd/mesh/wire"
)

// This file models a future meshd. It supports one more protocol version, and its contact has an unknown feature and an
// unknown optional field.

// NextVersions is the protocol range of the future meshd.
var NextVersions = wire.Versions{Min: wire.Version, Max: wire.Version + 1}

const nextFeature = 1 << 31

// nextContact is an unknown optional contact field (tag 100) that current cells must skip.
var nextContact = []byte{100, 3, 'n', 'e', 'w'}

// install sets the version-dependent fields of config.
func (n *Node) install(config *cell.Config) {
	config.Versions = n.versions
	if n.versions.Max > wire.Supported.Max {
		config.Software = "sim-next"
		config.Features = nextFeature
		config.ContactExtension = nextContact
	}
}

// restartTime is meshd's downtime during an upgrade.
const restartTime = 500 * time.Millisecond

// change restarts meshd with other protocol versions. Instances keep running.
func (w *World) change(n *Node, versions wire.Versions) {
	if n.reserved || n.versions == versions || w.faultFree {
		return
	}

	n.versions = versions
	w.Tracef("n%d now supports protocol versions %d to %d", n.Index, versions.Min, versions.Max)
	if n.cell == nil {
		return
	}

	n.reserved = true
	n.Kill()
	w.After(restartTime, func() {
		n.reserved = false
		n.Boot()
	})
}

// versionsWithin is the time allowed for an upgraded cell to boot, sync and propagate its new contact.
const versionsWithin = 90 * time.Second

// checkVersions verifies that cells use the highest common version once contacts have spread.
func checkVersions() *Checker {
	return &Checker{Name: "VERSION", Datagram: func(w *World, from, to *Node, datagram []byte) error {
		version := datagram[0]
		best, ok := from.versions.Common(to.versions)
		if from.versions != to.versions {
			w.examined("VERSION")
		}

		kind := wire.Type(datagram[1])
		negotiated := ok && version == best

		// The relay header is not negotiated.
		relayHeader := (kind == wire.RelayFirst || kind == wire.RelayLast) && version == wire.Version
		if negotiated || kind.Plain() || relayHeader {
			return nil
		}
		if w.exempt(to.disk.identities > 1, "VERSION, the machine has had another ID") {
			return nil // it may be addressed to the machine's previous cell ID
		}

		disturbed := from.QuietFor() < versionsWithin || to.QuietFor() < versionsWithin
		if w.exempt(disturbed || from.cell.ClusterID() != to.cell.ClusterID(), "VERSION, the contact may not have spread") {
			return nil
		}
		if !ok {
			return fmt.Errorf("n%d sends to n%d, although they share no protocol version", from.Index, to.Index)
		}

		return fmt.Errorf("n%d sends to n%d in version %d, want %d", from.Index, to.Index, version, best)
	}}
}

package wire

// Versions is a range of supported protocol versions. A version defines the message types and payloads. The header,
// trailer and join handshake never change, so that any two cells can discover each other's versions.
//
// For rolling upgrades, each release must support the highest version of the previous one.
type Versions struct{ Min, Max uint8 }

// Supported is the range that this build supports.
var Supported = Versions{Version, Version}

// Valid reports whether v is a range; version 0 does not exist.
func (v Versions) Valid() bool { return v.Min > 0 && v.Min <= v.Max }

// Includes reports whether one version is in the range.
func (v Versions) Includes(version uint8) bool { return v.Min <= version && version <= v.Max }

// Common returns the highest version in both ranges. ok is false if there is none.
func (v Versions) Common(other Versions) (version uint8, ok bool) {
	version = min(v.Max, other.Max)
	return version, version >= v.Min && version >= other.Min
}

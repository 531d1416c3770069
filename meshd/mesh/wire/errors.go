package wire

import "errors"

// Parse errors. They are preallocated so that a flood of bad datagrams allocates nothing and can be counted by kind.
var (
	// ErrShort reports a datagram that is shorter than a header.
	ErrShort = errors.New("wire: datagram shorter than its header")
	// ErrLong reports a datagram that exceeds DatagramMax bytes.
	ErrLong = errors.New("wire: datagram longer than 1200 bytes")
	// ErrVersion reports an unsupported protocol version. ParseHeader still returns the header.
	ErrVersion = errors.New("wire: unknown protocol version")
	// ErrType reports an unknown message type. ParseHeader still returns the header.
	ErrType = errors.New("wire: unknown message type")
	// ErrLength reports field lengths that do not add up to payload_len, or a count that is out of range.
	ErrLength = errors.New("wire: inconsistent lengths")
	// ErrTrailer reports bytes after the payload that are not an authentication trailer.
	ErrTrailer = errors.New("wire: malformed trailer")
	// ErrCell reports a reserved cell ID.
	ErrCell = errors.New("wire: reserved cell id")
	// ErrName reports a key name that is empty, too long or not printable ASCII.
	ErrName = errors.New("wire: malformed key name")
	// ErrValue reports a value or a proof of an invalid size.
	ErrValue = errors.New("wire: invalid size of a value")
	// ErrEntry reports entries that are unsorted, duplicated, missing from the context, or have an invalid dot.
	ErrEntry = errors.New("wire: malformed entries")
	// ErrContext reports a context or vector that is unsorted, has the wrong length, or has a duplicate or invalid dot.
	ErrContext = errors.New("wire: malformed context")
	// ErrAddress reports an address that is not a usable unicast address.
	ErrAddress = errors.New("wire: unusable address")
	// ErrReach reports an unknown reachability value.
	ErrReach = errors.New("wire: unknown reachability class")
	// ErrRange reports a Merkle range outside the tree, or a response that does not fit its range.
	ErrRange = errors.New("wire: malformed merkle range")
	// ErrStream reports a stream message with sequence 0, type 0, or not exactly one of FIN and RST.
	ErrStream = errors.New("wire: malformed stream message")
	// ErrExtension reports truncated or unsorted extensions.
	ErrExtension = errors.New("wire: malformed extension")
	// ErrFlag reports a boolean that is neither 0 nor 1.
	ErrFlag = errors.New("wire: malformed flag")
)

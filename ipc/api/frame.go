// Package api implements the protocol between the CLI and meshd on the local socket. A frame is a one-byte command or
// status, a three-byte length and a payload.
package api

// Code is the first byte of a request.
type Code uint8

// Commands. Those marked r are open to group colloid. Those marked w require root, the daemon's user or group
// colloid-admin.
const (
	CodeHello    Code = 0x01 // r  proto u16 -> HelloReply (JSON)
	CodeStatus   Code = 0x02 // r  flags u8, then the previous page's Next -> one page of Status (JSON)
	CodeGet      Code = 0x03 // r  key -> Entries (JSON)
	CodeSet      Code = 0x04 // w WriteRequest -> dot; CONFLICT with Entries if expect differs
	CodeDelete   Code = 0x05 // w  expect u64, key -> dot
	CodeResolve  Code = 0x06 // w  as Set, expect required
	CodeList     Code = 0x07 // r  prefix -> KeyList (JSON)
	CodeConnect  Code = 0x08 // w  mode u8 (ConnectMove...), addresses with spaces between -> ConnectReply (JSON)
	CodeLeave    Code = 0x09 // w  drain limit seconds u16, then, if any, flags u8 (1: force, 2: abandon volumes) -> empty or LeaveReply
	CodeForget   Code = 0x0A // w  cell id u64 -> empty, or ErrorUnsigned with the value to sign
	CodePeers    Code = 0x0B // r  -> PeerList (JSON)
	CodeValidate Code = 0x2d // r  WriteRequest -> nothing, or the error that CodeSet would return
	CodeExplain  Code = 0x0E // r  workload key -> Explanation (JSON)

	CodeRevoke    Code = 0x58 // w  RevokeRequest -> RevokeReply (both JSON)
	CodeAdmission Code = 0x0F // w  AdmissionRequest -> AdmissionReply (both JSON)

	// Streams have no replies; the daemon sends these codes itself, see streams.go.
	CodeStreamOpen  Code = 0x10 // r logs and metrics, w the rest: StreamOpen; from the daemon: handle u32
	CodeStreamData  Code = 0x11 // as opened: handle u32, data
	CodeStreamClose Code = 0x12 // as opened: StreamClose

	CodeWasmInvoke Code = 0x20 // w  package invoke, AppendCall -> AppendOutcome
	// 0x21 is reserved.
	CodeDrain       Code = 0x28 // w  cell id u64, u8: 0 uncordon, 1 drain -> empty
	CodeEnvironment Code = 0x29 // w EnvironmentRequest -> digest, 32 bytes
	CodeDigestKey   Code = 0x27 // w  workload key -> its key for workload.EnvironmentDigest, 32 bytes
	CodeAcceptLoss  Code = 0x2a // w  empty -> empty
	CodeRebalance   Code = 0x2b // w  u8: 1 = dry run -> Rebalance (JSON)
)

// ReplyStatus is the first byte of a reply frame.
type ReplyStatus uint8

// Reply statuses. A reply is any number of OK frames with a payload and one empty OK frame that ends
// it, or one frame of another status.
const (
	OK       ReplyStatus = 0x00
	Error    ReplyStatus = 0x01 // errno-like u16, then text
	NotFound ReplyStatus = 0x02
	Conflict ReplyStatus = 0x03 // Entries (JSON)
)

// Error numbers in ERROR replies. They follow errno where one fits.
const (
	ErrorPermission  uint16 = 1   // EPERM
	ErrorNotFound    uint16 = 2   // ENOENT, with a hint in the message
	ErrorIO          uint16 = 5   // EIO
	ErrorAgain       uint16 = 11  // EAGAIN: the refusal is temporary and nothing has changed, so clients repeat the request
	ErrorBusy        uint16 = 16  // EBUSY: a limit or another request is in the way, perhaps for long
	ErrorExists      uint16 = 17  // EEXIST
	ErrorInvalid     uint16 = 22  // EINVAL: the request is malformed or not allowed as it is
	ErrorNoSpace     uint16 = 28  // ENOSPC
	ErrorDeadline    uint16 = 62  // ETIME: a function exceeded its deadline
	ErrorTimeout     uint16 = 110 // ETIMEDOUT
	ErrorUnreachable uint16 = 113 // EHOSTUNREACH
	ErrorPending     uint16 = 115 // EINPROGRESS: the join needs approval; the text has the code
	ErrorQuota       uint16 = 122 // EDQUOT: the cluster has no room for the files of an edit
)

// Protocol limits.
const (
	ProtocolVersion   = 1
	FrameHeaderSize   = 4
	RequestMax        = 64 << 10
	ReplyChunkMax     = 64 << 10
	ClientsMax        = 160
	OutputQueueMax    = 1 << 20
	RequestTimeoutSec = 5
)

// Reserved connections, so that read-only users cannot lock out administrators. Of ClientsMax, the last RootClients are
// reserved for root and the daemon's user, and another OperatorClients for users with write access.
const (
	RootClients     = 16
	OperatorClients = 16
	// UserClientsMax is the connection limit per user, except for root and the daemon's user.
	UserClientsMax = 64
)

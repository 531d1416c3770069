// Package invoke implements the protocol between meshd and a Wasm worker, over a SOCK_SEQPACKET connection that runnerd
// creates. Each message is one frame of at most FrameMax bytes:
//
//	u8 kind, u64 id, body; integers are big-endian
//
// The worker first sends Hello. meshd sends an Invocation and receives a Result with the same ID. The worker sends a
// Request for key-value and stream operations and receives one or more Answers. A Metric has no reply.
//
// Neither side trusts the other: a malformed frame closes the connection. Streams close with their connection, and
// their data is pulled rather than pushed, which provides backpressure.
package invoke

// Version is the protocol version, which Hello carries.
const Version = 1

// Protocol limits.
const (
	FrameMax     = 64 << 10 // bytes in a frame, including arguments or output
	FunctionMax  = 128      // bytes of the name of a function
	ArgumentsMax = 64
	ArgumentSum  = 48 << 10 // bytes of all arguments
	OutputMax    = 60 << 10
	TextMax      = 512 // bytes in an error message
	KeyMax       = 92  // bytes after "kv.<workload>."; a long workload name lowers the limit
	ValueMax     = 512
	MetricMax    = 64 // bytes of the name of a metric

	// The default and maximum deadline of an invocation.
	DeadlineDefaultMilliseconds = 1000
	DeadlineMaxMilliseconds     = 60_000

	// InvocationsMax is how many invocations may wait at one worker, RequestsMax how many requests.
	InvocationsMax = 64
	RequestsMax    = 16

	// WritesPerSecond limits a workload's writes on one cell, and KeysMax its number of keys.
	WritesPerSecond = 10
	KeysMax         = 1000
	// StreamsMax is how many streams one worker may have, StreamChunkMax how many bytes one request reads or
	// writes, StreamsPerSecond how many a workload opens on one cell.
	StreamsMax       = 16
	StreamChunkMax   = 32 << 10
	StreamsPerSecond = 20
	// ReadsPerSecond and MetricsPerSecond keep a module from overloading meshd.
	ReadsPerSecond   = 1000
	MetricsPerSecond = 100
	MetricNamesMax   = 32
)

// Kind is the first byte of a frame.
type Kind uint8

// Kinds of frames.
const (
	KindInvocation Kind = 1 // to the worker
	KindAnswer     Kind = 2 // to the worker
	KindHello      Kind = 16
	KindResult     Kind = 17
	KindRequest    Kind = 18
	KindMetric     Kind = 19
)

// Error numbers in results and answers. They follow errno.
const (
	ErrorPermission  uint16 = 1   // EPERM: the capability is not granted
	ErrorNotFound    uint16 = 2   // ENOENT: no such function or key
	ErrorIO          uint16 = 5   // EIO: the module trapped, or the disk failed
	ErrorTryAgain    uint16 = 11  // EAGAIN: rate limited, or the cell is not ready
	ErrorBusy        uint16 = 16  // EBUSY: the queue is full
	ErrorInvalid     uint16 = 22  // EINVAL
	ErrorNoSpace     uint16 = 28  // ENOSPC: KeysMax, or the store is full
	ErrorTimeout     uint16 = 62  // ETIME: deadline exceeded
	ErrorUnsupported uint16 = 95  // EOPNOTSUPP
	ErrorGone        uint16 = 104 // ECONNRESET: the connection between worker and meshd ended
)

// Style is the execution model of a module.
type Style uint8

// Styles of modules.
const (
	StyleFunctions Style = 1 // waits for invocations
	StyleService   Style = 2 // its _start runs as the workload and takes no invocations
)

// Operation is the type of a Request.
type Operation uint8

// StreamInvoke is the wire-format kind of a stream from a module to a function of another module.
const StreamInvoke = 5

// Operations on the workload's key-value space.
const (
	OperationGet      Operation = 1
	OperationSet      Operation = 2
	OperationDelete   Operation = 3
	OperationSnapshot Operation = 4 // a consistent snapshot, for deterministic modules
)

// Operations on streams, identified by the number that StreamOpen returned.
const (
	OperationStreamOpen   Operation = 5 // answered when the other end has accepted
	OperationStreamRead   Operation = 6 // blocks for data; an empty answer means EOF
	OperationStreamWrite  Operation = 7 // answered once all data is accepted
	OperationStreamFinish Operation = 8 // nothing more will be written
	OperationStreamClose  Operation = 9 // closes both directions and frees the stream number
)

// IsStream reports whether an operation is about a stream.
func (o Operation) IsStream() bool { return o >= OperationStreamOpen && o <= OperationStreamClose }

package invoke

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"
)

// ErrFrame is returned for a malformed frame. The caller must close the connection.
var ErrFrame = errors.New("invoke: malformed frame")

const headerSize = 9

// Hello is the first frame of a worker.
type Hello struct {
	Version       uint64 // when sending, 0 means the current Version
	Style         Style
	Deterministic bool
}

// Invocation requests one function call.
type Invocation struct {
	ID           uint64
	Milliseconds uint32 // timeout, starting when the worker reads the frame
	Clock        uint64 // logical clock of a deterministic module; 0 uses the worker's invocation count
	Function     string // "" = colloid_invoke
	Arguments    [][]byte
}

// Result answers an Invocation.
type Result struct {
	ID     uint64
	Errno  uint16 // 0 = the function returned
	Status int32  // the function's own status; 0 = success
	Nanos  uint64 // time spent in the module
	Clock  uint64 // the logical clock of a deterministic module
	// Snapshot is the digest of the key-value space a deterministic module saw, zero if it saw none.
	Snapshot [32]byte
	Output   []byte // an error message if Errno != 0
}

// Request is a key-value or stream operation that the worker sends to meshd.
type Request struct {
	ID        uint64
	Operation Operation
	// Index selects a concurrent value for get (0 = the greatest dot), the stream kind for OperationStreamOpen, and the stream
	// number for other stream operations.
	Index uint16
	Key   string // for OperationStreamOpen, the target workload
	Value []byte // data for set and OperationStreamWrite; a u16 limit for OperationStreamRead
}

// Answer is the reply to a Request. A snapshot spans several, with More set on all but the last.
type Answer struct {
	ID       uint64
	Errno    uint16
	More     bool
	Siblings uint16 // get: how many concurrent values there are
	// Value is the data for get and OperationStreamRead, the u16 stream number for OperationStreamOpen, or snapshot records (u8 length,
	// key, u16 length, value).
	Value []byte
}

// Metric is a value that a module exports.
type Metric struct {
	Name  string
	Value float64
}

func appendHeader(dst []byte, kind Kind, id uint64) []byte {
	return binary.BigEndian.AppendUint64(append(dst, byte(kind)), id)
}

// Parse decodes a frame into a *Hello, *Invocation, *Result, *Request, *Answer or *Metric, which aliases frame.
func Parse(frame []byte) (any, error) {
	if len(frame) < headerSize || len(frame) > FrameMax {
		return nil, ErrFrame
	}

	r := reader{rest: frame[headerSize:]}
	id := binary.BigEndian.Uint64(frame[1:])
	var body any
	switch Kind(frame[0]) {
	case KindHello:
		body = r.hello(id)
	case KindInvocation:
		body = r.invocation(id)
	case KindResult:
		body = r.result(id)
	case KindRequest:
		body = r.request(id)
	case KindAnswer:
		body = r.answer(id)
	case KindMetric:
		body = r.metric(id)
	default:
		return nil, ErrFrame
	}

	if r.bad || len(r.rest) > 0 {
		return nil, ErrFrame
	}

	return body, nil
}

// reader consumes fields from a frame. After an error it returns zero values.
type reader struct {
	rest []byte
	bad  bool
}

func (r *reader) take(n int) []byte {
	if r.bad || n > len(r.rest) {
		r.bad = true
		return nil
	}
	taken := r.rest[:n:n]
	r.rest = r.rest[n:]
	return taken
}

func (r *reader) need(ok bool) { r.bad = r.bad || !ok }

func (r *reader) u8() uint8 {
	if b := r.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (r *reader) u16() uint16 {
	if b := r.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (r *reader) u32() uint32 {
	if b := r.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (r *reader) u64() uint64 {
	if b := r.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

func (r *reader) boolean() bool {
	b := r.u8()
	r.need(b <= 1)
	return b == 1
}

func (r *reader) remaining(limit int) []byte {
	r.need(len(r.rest) <= limit)
	return r.take(len(r.rest))
}

// Append appends the encoded frame to dst.
func (h *Hello) Append(dst []byte) []byte {
	version := h.Version
	if version == 0 {
		version = Version
	}
	return append(appendHeader(dst, KindHello, version), byte(h.Style), flag(h.Deterministic))
}

func flag(b bool) byte {
	if b {
		return 1
	}
	return 0
}

func (r *reader) hello(version uint64) *Hello {
	h := &Hello{Version: version, Style: Style(r.u8()), Deterministic: r.boolean()}
	r.need(version == Version && (h.Style == StyleFunctions || h.Style == StyleService))
	return h
}

// Timeout returns how long to wait for the worker's reply. It exceeds the invocation's deadline, because other
// invocations may be queued first and deterministic ones are limited by fuel, not time.
func (v *Invocation) Timeout() time.Duration {
	milliseconds := v.Milliseconds
	if milliseconds == 0 {
		milliseconds = DeadlineDefaultMilliseconds
	}
	return timeoutFactor*time.Duration(milliseconds)*time.Millisecond + timeoutSlack
}

const (
	timeoutFactor = 12
	timeoutSlack  = 5 * time.Second
)

// Check returns an error if the invocation exceeds a protocol limit.
func (v *Invocation) Check() error {
	sum := 0
	for _, argument := range v.Arguments {
		sum += len(argument)
	}

	switch {
	case len(v.Function) > FunctionMax:
		return fmt.Errorf("function name of %d bytes, expected at most %d", len(v.Function), FunctionMax)
	case len(v.Arguments) > ArgumentsMax:
		return fmt.Errorf("%d arguments, expected at most %d", len(v.Arguments), ArgumentsMax)
	case sum > ArgumentSum:
		return fmt.Errorf("arguments of %d bytes, expected at most %d", sum, ArgumentSum)
	case v.Milliseconds > DeadlineMaxMilliseconds:
		return fmt.Errorf("deadline of %d ms, expected at most %d", v.Milliseconds, DeadlineMaxMilliseconds)
	}

	return nil
}

// Append appends the encoded frame to dst. The invocation must pass Check.
func (v *Invocation) Append(dst []byte) []byte {
	dst = appendHeader(dst, KindInvocation, v.ID)
	return v.appendBody(dst)
}

func (v *Invocation) appendBody(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, v.Milliseconds)
	dst = binary.BigEndian.AppendUint64(dst, v.Clock)
	dst = append(append(dst, byte(len(v.Function))), v.Function...)
	dst = append(dst, byte(len(v.Arguments)))
	for _, argument := range v.Arguments {
		dst = append(binary.BigEndian.AppendUint16(dst, uint16(len(argument))), argument...)
	}
	return dst
}

func (r *reader) invocation(id uint64) *Invocation {
	v := &Invocation{ID: id, Milliseconds: r.u32(), Clock: r.u64()}
	v.Function = string(r.take(int(r.u8())))
	count := int(r.u8())
	r.need(count <= ArgumentsMax)

	for range count {
		if r.bad {
			break
		}
		v.Arguments = append(v.Arguments, r.take(int(r.u16())))
	}

	r.need(v.Check() == nil)
	return v
}

// Append appends the encoded frame to dst. Output must not exceed OutputMax bytes.
func (s *Result) Append(dst []byte) []byte {
	dst = appendHeader(dst, KindResult, s.ID)
	dst = binary.BigEndian.AppendUint16(dst, s.Errno)
	dst = binary.BigEndian.AppendUint32(dst, uint32(s.Status))
	dst = binary.BigEndian.AppendUint64(dst, s.Nanos)
	dst = binary.BigEndian.AppendUint64(dst, s.Clock)
	dst = append(dst, s.Snapshot[:]...)
	return append(dst, s.Output...)
}

func (r *reader) result(id uint64) *Result {
	s := &Result{ID: id, Errno: r.u16(), Status: int32(r.u32()), Nanos: r.u64(), Clock: r.u64()}
	copy(s.Snapshot[:], r.take(len(s.Snapshot)))
	s.Output = r.remaining(OutputMax)
	r.need(s.Errno == 0 || len(s.Output) <= TextMax)
	return s
}

// Append appends the encoded frame to dst.
func (q *Request) Append(dst []byte) []byte {
	dst = appendHeader(dst, KindRequest, q.ID)
	dst = append(dst, byte(q.Operation))
	dst = binary.BigEndian.AppendUint16(dst, q.Index)
	dst = append(append(dst, byte(len(q.Key))), q.Key...)
	return append(dst, q.Value...)
}

func (r *reader) request(id uint64) *Request {
	q := &Request{ID: id, Operation: Operation(r.u8()), Index: r.u16()}
	q.Key = string(r.take(int(r.u8())))
	q.Value = r.remaining(StreamChunkMax)
	r.need(len(q.Key) <= KeyMax && (len(q.Value) <= ValueMax || q.Operation == OperationStreamWrite))

	switch q.Operation {
	case OperationGet:
		r.need(len(q.Key) > 0 && len(q.Value) == 0)
	case OperationSet:
		r.need(len(q.Key) > 0 && len(q.Value) > 0 && q.Index == 0)
	case OperationDelete:
		r.need(len(q.Key) > 0 && len(q.Value) == 0 && q.Index == 0)
	case OperationSnapshot:
		r.need(len(q.Key) == 0 && len(q.Value) == 0 && q.Index == 0)
	case OperationStreamOpen:
		r.need(len(q.Key) > 0 && len(q.Value) == 0)
	case OperationStreamRead:
		r.need(len(q.Key) == 0 && len(q.Value) == 2 && validChunkLimit(q.Limit()))
	case OperationStreamWrite:
		r.need(len(q.Key) == 0 && len(q.Value) > 0)
	case OperationStreamFinish, OperationStreamClose:
		r.need(len(q.Key) == 0 && len(q.Value) == 0)
	default:
		r.need(false)
	}

	return q
}

// validChunkLimit reports whether a stream read may ask for this many bytes.
func validChunkLimit(limit int) bool { return limit > 0 && limit <= StreamChunkMax }

// Limit returns the maximum number of bytes for a OperationStreamRead.
func (q *Request) Limit() int { return int(binary.BigEndian.Uint16(q.Value)) }

// ReadStream returns a request for at most limit bytes of a stream.
func ReadStream(number uint16, limit int) *Request {
	limit = min(limit, StreamChunkMax)
	return &Request{
		Operation: OperationStreamRead, Index: number, Value: binary.BigEndian.AppendUint16(nil, uint16(limit)),
	}
}

// Append appends the encoded frame to dst.
func (a *Answer) Append(dst []byte) []byte {
	dst = appendHeader(dst, KindAnswer, a.ID)
	dst = binary.BigEndian.AppendUint16(dst, a.Errno)
	dst = append(dst, flag(a.More))
	dst = binary.BigEndian.AppendUint16(dst, a.Siblings)
	return append(dst, a.Value...)
}

func (r *reader) answer(id uint64) *Answer {
	a := &Answer{ID: id, Errno: r.u16(), More: r.boolean(), Siblings: r.u16()}
	a.Value = r.remaining(OutputMax)
	empty := len(a.Value) == 0 && !a.More
	r.need(a.Errno == 0 || empty) // an error carries no data
	return a
}

// Append appends the encoded frame to dst.
func (m *Metric) Append(dst []byte) []byte {
	dst = appendHeader(dst, KindMetric, 0)
	dst = append(append(dst, byte(len(m.Name))), m.Name...)
	return binary.BigEndian.AppendUint64(dst, math.Float64bits(m.Value))
}

func (r *reader) metric(id uint64) *Metric {
	m := &Metric{Name: string(r.take(int(r.u8())))}
	m.Value = math.Float64frombits(r.u64())
	finite := !math.IsNaN(m.Value) && !math.IsInf(m.Value, 0)
	r.need(id == 0 && ValidMetricName(m.Name) && finite)
	return m
}

// ValidMetricName reports whether a metric may have that name: 1 to 64 of a-z, 0-9 and "_".
func ValidMetricName(name string) bool {
	for _, c := range []byte(name) {
		letter := 'a' <= c && c <= 'z'
		digit := '0' <= c && c <= '9'
		if !letter && !digit && c != '_' {
			return false
		}
	}
	return len(name) > 0 && len(name) <= MetricMax
}

// AppendPair adds one record of a snapshot.
func AppendPair(dst []byte, key string, value []byte) []byte {
	dst = append(append(dst, byte(len(key))), key...)
	return append(binary.BigEndian.AppendUint16(dst, uint16(len(value))), value...)
}

// Pairs calls yield for each record of one frame of a snapshot. value points into raw.
func Pairs(raw []byte, yield func(key string, value []byte)) error {
	r := reader{rest: raw}
	for len(r.rest) > 0 && !r.bad {
		key := string(r.take(int(r.u8())))
		value := r.take(int(r.u16()))
		r.need(len(key) > 0 && len(key) <= KeyMax && len(value) <= ValueMax)
		if !r.bad {
			yield(key, value)
		}
	}

	if r.bad {
		return ErrFrame
	}

	return nil
}

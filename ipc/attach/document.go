package attach

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"
)

// Limits of a Request.
const (
	ArgumentsMax     = 256      // number of arguments
	ArgumentsSizeMax = 16 << 10 // total bytes
	PathMax          = 4096
	keyMax           = 96
	InstancesMax     = 1024 // instances in one Usage
)

// Request is the first frame of a stream. Fields that do not apply to the stream's kind are empty.
type Request struct {
	// Key is the workload key from STREAM_OPEN, such as spread.web. It is empty for usage streams.
	Key string `json:"key,omitempty"`
	// Slot and Digest select an instance on the cell. An empty Digest selects the serving instance.
	Slot   uint16 `json:"slot,omitempty"`
	Digest string `json:"digest,omitempty"`

	// Logs: the number of recent lines (0 = all), the start time, and whether to follow.
	TailLines             uint32 `json:"tail_lines,omitempty"`
	SinceUnixMilliseconds uint64 `json:"since_unix_ms,omitempty"`
	Follow                bool   `json:"follow,omitempty"`

	// Exec: the argv. Terminal allocates a terminal of the given size, and Input keeps stdin open.
	Arguments []string `json:"arguments,omitempty"`
	Terminal  bool     `json:"terminal,omitempty"`
	Input     bool     `json:"input,omitempty"`
	Rows      uint16   `json:"rows,omitempty"`
	Columns   uint16   `json:"columns,omitempty"`

	// Copy: the path in the instance and the direction.
	Path string `json:"path,omitempty"`
	Into bool   `json:"into,omitempty"`

	// Usage: the sampling interval; 0 samples once.
	IntervalMilliseconds uint32 `json:"interval_ms,omitempty"`

	// Blob: the hex SHA-256 of an image blob and the starting offset. Its bytes follow KindAccepted, unframed, until
	// the stream closes.
	Blob   string `json:"blob,omitempty"`
	Offset int64  `json:"offset,omitempty"`

	// History selects the logs of all removed instances of Key, or the stored usage samples before the present ones.
	// With a Digest, it selects the last removed instance of that version.
	History bool `json:"history,omitempty"`
	// WholeContainer adds the logs of the removed instances that had the same container, as before a restart. With History, it selects
	// only the last container of each replica. It concerns only workloads that behave as under Docker.
	WholeContainer bool `json:"whole_container,omitempty"`

	Previous    bool     `json:"previous,omitempty"`    // logs: read the last removed instance of Key
	User        string   `json:"user,omitempty"`        // exec: USER[:GROUP]
	Environment []string `json:"environment,omitempty"` // exec: additional NAME=VALUE
	Directory   string   `json:"directory,omitempty"`   // exec: the working directory
}

// Commands that runnerd implements itself, as the first of a Request's Arguments. They need the grant of an exec, with
// which an operator could achieve the same if the image had the tools.
const (
	// CommandRestart stops the instance gracefully and starts it again.
	CommandRestart = "colloid:restart"
	// CommandConnect joins the standard streams to a TCP port, its only argument, on the instance's loopback address.
	CommandConnect = "colloid:connect"
	// CommandSignal sends a signal to the instance's main process. Its only argument is a key of Signals.
	CommandSignal = "colloid:signal"
)

// Signals has Linux's numbers for the signals of CommandSignal. KILL, TERM and STOP are missing, because they would act on the
// container's monitor, which cannot pass them on as they are.
var Signals = map[string]int{
	"HUP": 1, "INT": 2, "QUIT": 3, "ABRT": 6, "USR1": 10, "USR2": 12, "ALRM": 14, "CONT": 18, "TSTP": 20, "TTIN": 21, "TTOU": 22, "WINCH": 28,
}

// Encode validates r and returns the payload of a KindRequest frame.
func (r *Request) Encode() ([]byte, error) {
	if err := r.validate(); err != nil {
		return nil, err
	}
	payload, err := json.Marshal(r)
	if err == nil && len(payload) > PayloadMax {
		err = fmt.Errorf("request of %d bytes exceeds the limit of %d: shorten the command", len(payload), PayloadMax)
	}
	return payload, err
}

// ParseRequest decodes a request. It rejects unknown fields, because they might be restrictions.
func ParseRequest(payload []byte) (*Request, error) {
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.DisallowUnknownFields()
	r := new(Request)
	if err := decoder.Decode(r); err != nil {
		return nil, fmt.Errorf("request: %w", ErrMalformed)
	}
	if _, err := decoder.Token(); err != io.EOF { // More would miss a stray closing bracket
		return nil, fmt.Errorf("trailing data after request: %w", ErrMalformed)
	}

	return r, r.validate()
}

func (r *Request) validate() error {
	size := 0
	for _, word := range r.Arguments {
		size += len(word)
		if strings.ContainsRune(word, 0) || !utf8.ValidString(word) {
			return fmt.Errorf("argument %.80q must be UTF-8 without NUL bytes", word)
		}
	}

	validBlob := len(r.Blob) == 0 || isHexadecimal(r.Blob, 64)
	switch {
	case len(r.Arguments) > ArgumentsMax || size > ArgumentsSizeMax:
		return fmt.Errorf("%d arguments totalling %d bytes, expected at most %d and %d", len(r.Arguments), size,
			ArgumentsMax, ArgumentsSizeMax)
	case len(r.Path) > PathMax || strings.ContainsRune(r.Path, 0) || !utf8.ValidString(r.Path): // JSON encoding would alter invalid UTF-8
		return fmt.Errorf("invalid path %.80q (%d bytes): expected UTF-8 of at most %d bytes without NUL", r.Path, len(r.Path), PathMax)
	case len(r.Key) > keyMax || !utf8.ValidString(r.Key):
		return fmt.Errorf("invalid key %.80q (%d bytes): expected UTF-8 of at most %d bytes", r.Key, len(r.Key), keyMax)
	case len(r.Digest) != 0 && !isHexadecimal(r.Digest, 16):
		return fmt.Errorf("invalid digest %.40q, expected 16 hexadecimal digits", r.Digest)
	case !validBlob || r.Offset < 0:
		return fmt.Errorf("blob %.80q at offset %d, expected 64 hexadecimal digits and a non-negative offset", r.Blob, r.Offset)
	}

	return nil
}

func isHexadecimal(text string, digits int) bool {
	return len(text) == digits && strings.Trim(text, "0123456789abcdef") == ""
}

// Line is one line of a log, without its newline.
type Line struct {
	UnixMilliseconds int64 // when its first byte was written, 0 = not known
	Partial          bool  // the line continues in a later frame
	Text             []byte
}

const lineHead = 9

// Append encodes the payload of a KindLine.
func (l *Line) Append(dst []byte) []byte {
	flag := byte(0)
	if l.Partial {
		flag = 1
	}
	dst = binary.BigEndian.AppendUint64(append(dst, flag), uint64(l.UnixMilliseconds))
	return append(dst, l.Text...)
}

// ParseLine decodes a Line. Its text aliases payload.
func ParseLine(payload []byte) (Line, error) {
	if len(payload) < lineHead || payload[0] > 1 || len(payload)-lineHead > LineMax {
		return Line{}, fmt.Errorf("log line frame of %d bytes: %w", len(payload), ErrMalformed)
	}
	milliseconds := int64(binary.BigEndian.Uint64(payload[1:]))
	if milliseconds < 0 || milliseconds > 1<<48 {
		return Line{}, fmt.Errorf("line timestamp %d: %w", milliseconds, ErrMalformed)
	}
	return Line{UnixMilliseconds: milliseconds, Partial: payload[0] == 1, Text: payload[lineHead:]}, nil
}

// Exit is a command's exit status. Code is 128+n for signal n, or -1 with a Reason if unknown.
type Exit struct {
	Code   int32
	Reason string // empty for a normal exit
}

// Append encodes the payload of a KindExit.
func (e *Exit) Append(dst []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(e.Code)), cut(e.Reason)...)
}

// ParseExit decodes an Exit.
func ParseExit(payload []byte) (Exit, error) {
	if len(payload) < 4 || len(payload) > 4+1<<10 {
		return Exit{}, fmt.Errorf("exit frame of %d bytes: %w", len(payload), ErrMalformed)
	}
	code := int32(binary.BigEndian.Uint32(payload))
	if code < -1 || code > 255 {
		return Exit{}, fmt.Errorf("exit code %d: %w", code, ErrMalformed)
	}
	return Exit{Code: code, Reason: string(payload[4:])}, nil
}

// Input flow control. The host sends KindAccepted frames with the cumulative number of input bytes it can buffer,
// raising the limit as the command reads. A client that respects the limit can always deliver later frames, such as
// signals. Until the first limit arrives, a client sends at most InputFirst bytes.
const (
	InputFirst = 64 << 10
	InputAhead = 1 << 20
)

// AppendLimit encodes an input limit as the payload of a KindAccepted frame.
func AppendLimit(dst []byte, limit uint64) []byte { return binary.BigEndian.AppendUint64(dst, limit) }

// ParseLimit decodes an input limit. A stream's first KindAccepted frame has none.
func ParseLimit(payload []byte) (limit uint64, ok bool) {
	if len(payload) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(payload), true
}

// AppendSize encodes the payload of a KindResize.
func AppendSize(dst []byte, rows, columns uint16) []byte {
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(dst, rows), columns)
}

// ParseSize decodes a terminal size.
func ParseSize(payload []byte) (rows, columns uint16, err error) {
	if len(payload) != 4 {
		return 0, 0, fmt.Errorf("terminal size frame of %d bytes: %w", len(payload), ErrMalformed)
	}
	return binary.BigEndian.Uint16(payload), binary.BigEndian.Uint16(payload[2:]), nil
}

// A cell stores a Usage every UsageInterval, and keeps it for UsageRetention.
const (
	UsageInterval  = time.Minute
	UsageRetention = 24 * time.Hour
)

// Usage is a sample of the resource usage of a cell's instances. Counters are cumulative while an instance runs.
type Usage struct {
	UnixMilliseconds int64           `json:"unix_ms"`
	Instances        []InstanceUsage `json:"instances"`
	// Omitted is how many instances beyond InstancesMax, or beyond one frame, are left out.
	Omitted int `json:"omitted,omitempty"`
	// Past marks a stored sample; see Request.History.
	Past bool `json:"past,omitempty"`
}

// InstanceUsage is the resource usage of one instance. A nil field is unavailable on that host.
type InstanceUsage struct {
	Key             string  `json:"key"`
	Slot            uint16  `json:"slot"`
	Digest          string  `json:"digest"`
	PID             int     `json:"pid"`
	Restarts        uint32  `json:"restarts"`
	CPUMicroseconds *uint64 `json:"cpu_us,omitempty"` // total over all its processes
	MemoryBytes     *uint64 `json:"memory_bytes,omitempty"`
	ReceivedBytes   *uint64 `json:"received_bytes,omitempty"` // set only if it has its own network
	SentBytes       *uint64 `json:"sent_bytes,omitempty"`
}

// Encode returns the payload of a KindUsage frame. Instances that do not fit are counted in Omitted.
func (u Usage) Encode() []byte {
	for {
		payload, err := json.Marshal(u)
		if err != nil {
			panic(err) // unreachable: numbers and strings always marshal
		}
		if len(payload) <= PayloadMax {
			return payload
		}

		drop := len(u.Instances)/4 + 1
		u.Instances = u.Instances[:len(u.Instances)-drop]
		u.Omitted += drop
	}
}

// ParseUsage decodes a Usage.
func ParseUsage(payload []byte) (*Usage, error) {
	u := new(Usage)
	if err := json.Unmarshal(payload, u); err != nil || len(u.Instances) > InstancesMax {
		return nil, fmt.Errorf("resource usage report: %w", ErrMalformed)
	}
	return u, nil
}

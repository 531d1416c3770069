package shim

import (
	"bytes"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// JournalSocket is where journald receives entries.
const JournalSocket = "/run/systemd/journal/socket"

const (
	// journalLineMax is the length at which a line is split into several entries, as Docker does.
	journalLineMax = 16 << 10
	// journalPatience is how long an entry may wait for journald. After a timeout, entries do not wait until journald
	// has accepted one again, so that a hung journald does not stall the workload.
	journalPatience = 250 * time.Millisecond
)

// journal copies a workload's output to journald, one entry per line.
//
// It speaks https://systemd.io/JOURNAL_NATIVE_PROTOCOL itself, because the usual client blocks without a time limit.
type journal struct {
	socket  int
	address unix.SockaddrUnix
	fields  string // start of every entry
	partial []byte // the last line, until it is complete
	stalled bool
	lost    int // entries not yet reported as lost
}

// openJournal returns a journal whose entries have the given fields, each as NAME=value.
func openJournal(path string, fields []string) (*journal, error) {
	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open a socket for the journal: %w", err)
	}

	patience := unix.NsecToTimeval(int64(journalPatience))
	if err := unix.SetsockoptTimeval(socket, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &patience); err != nil {
		unix.Close(socket)
		return nil, fmt.Errorf("set the time limit for the journal: %w", err)
	}

	j := &journal{socket: socket, address: unix.SockaddrUnix{Name: path}, fields: "PRIORITY=6\n"}
	for _, field := range fields {
		j.fields += strings.ReplaceAll(field, "\n", " ") + "\n"
	}

	return j, nil
}

// write sends the lines that data completes. A message never contains a line break, so output cannot forge a field.
func (j *journal) write(data []byte) {
	j.partial = append(j.partial, data...)
	rest := j.partial
	for {
		line, after, complete := bytes.Cut(rest, []byte("\n"))
		if len(line) > journalLineMax {
			end := journalLineMax
			for end > journalLineMax-utf8.UTFMax && !utf8.RuneStart(rest[end]) { // journald shows half a character as binary
				end--
			}
			line = rest[:end]
			after = rest[end:]
		} else if !complete {
			break
		}

		j.log(bytes.TrimSuffix(line, []byte("\r")))
		rest = after
	}

	j.partial = append(j.partial[:0], rest...)
}

func (j *journal) reportLoss() {
	if j.lost > 0 && j.send(fmt.Appendf(nil, "[runnerd: the journal did not accept %d lines; see colloid logs]", j.lost)) {
		j.lost = 0
	}
}

func (j *journal) log(message []byte) {
	j.reportLoss()
	if j.lost > 0 || !j.send(message) {
		j.lost++
	}
}

func (j *journal) send(message []byte) bool {
	entry := fmt.Appendf(nil, "%sMESSAGE=%s\n", j.fields, message)
	flags := 0
	if j.stalled {
		flags = unix.MSG_DONTWAIT
	}

	err := error(unix.EINTR)
	for err == unix.EINTR {
		err = unix.Sendto(j.socket, entry, flags, &j.address)
	}

	j.stalled = err != nil
	return err == nil
}

// close sends an unfinished last line.
func (j *journal) close() {
	if len(j.partial) > 0 {
		j.log(j.partial)
	}
	j.reportLoss()
	unix.Close(j.socket)
}

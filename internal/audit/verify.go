package audit

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"

	"colloid.net/internal/canonjson"
)

// Suffixes of the files beside the journal.
const (
	suffixRotated    = ".1"
	suffixCheckpoint = ".checkpoint"
	suffixKey        = ".key"
	suffixSeal       = ".seal"
)

// Link identifies an entry and, through its hash, all earlier ones. The zero Link precedes the first entry.
type Link struct {
	Entry uint64            `json:"entry"`
	Hash  canonjson.Bytes32 `json:"hash"`
}

// next returns the link and the line of the entry that follows l.
func (l Link) next(text []byte) (Link, []byte) {
	line := fmt.Appendf(nil, "%s\t%d\t", text, l.Entry+1)
	next := Link{l.Entry + 1, sha256.Sum256(append(l.Hash[:], line...))}
	return next, fmt.Appendf(line, "%v\n", next.Hash)
}

// Checkpoint is a helper's signed claim that the entries after Start, up to Head, are on its disk.
type Checkpoint struct {
	Start     Link              `json:"start"`
	Head      Link              `json:"head"`
	Signer    canonjson.Bytes32 `json:"signer"`
	Signature []byte            `json:"signature,omitempty"`
}

func (c Checkpoint) message() []byte {
	c.Signature = nil
	text, _ := canonjson.Marshal(c) // entry numbers stay far below the limit
	return append([]byte("colloid v1 audit checkpoint\n"), text...)
}

func (c Checkpoint) valid() bool { return ed25519.Verify(c.Signer[:], c.message(), c.Signature) }

// Report describes a journal.
type Report struct {
	Checkpoint Checkpoint
	Head       Link // the last intact entry
	Torn       int  // bytes after Head that a crash or a full disk left incomplete

	fileStart Link // precedes the current file
}

// Verify checks the journal at path against its checkpoint and, unless saved is nil, against an earlier checkpoint
// that was kept elsewhere. The error names the first broken entry. Damage after the checkpoint is no error, because
// those entries may never have reached the disk.
func Verify(path string, saved *Checkpoint) (r Report, err error) {
	signed, err1 := readFile(path + suffixCheckpoint)
	old, err2 := readFile(path + suffixRotated)
	current, err3 := readFile(path)
	if err := errors.Join(err1, err2, err3); err != nil {
		return r, err
	}
	if len(signed)+len(old)+len(current) == 0 && saved == nil {
		return r, nil // the journal has not begun
	}

	c := &r.Checkpoint
	if canonjson.Unmarshal(signed, c) != nil || !c.valid() {
		return Report{}, errors.New("the checkpoint is missing or its signature is invalid")
	}

	if saved == nil {
		saved = c
	} else if !saved.valid() || saved.Signer != c.Signer {
		return r, errors.New("the saved checkpoint was not signed with this journal's key")
	} else if saved.Head.Entry <= c.Start.Entry && saved.Head != c.Start {
		return r, fmt.Errorf("entry %d of the saved checkpoint has been rotated out or sealed", saved.Head.Entry)
	}

	if bytes.HasSuffix(old, fmt.Appendf(nil, "%v\n", c.Start.Hash)) {
		old = nil // an interrupted rotation was about to replace it
	}

	r.Head = c.Start
	for _, file := range [][]byte{old, current} {
		r.fileStart, r.Torn = r.Head, len(file)
		for line := range bytes.Lines(file) {
			text, _, _ := bytes.Cut(line, []byte{'\t'})
			next, expected := r.Head.next(text)
			if !bytes.Equal(line, expected) {
				break
			}

			contradicts := func(checkpoint *Checkpoint) bool {
				return next.Entry == checkpoint.Head.Entry && next != checkpoint.Head
			}
			if contradicts(c) || contradicts(saved) {
				return r, fmt.Errorf("entry %d or an earlier one was rewritten", next.Entry)
			}

			r.Head, r.Torn = next, r.Torn-len(line)
		}
	}

	if r.Head.Entry < max(c.Head.Entry, saved.Head.Entry) {
		return r, fmt.Errorf("entry %d is altered or missing", r.Head.Entry+1)
	}

	return r, nil
}

// Entry is one line of a journal. Text begins with the time.
type Entry struct {
	Number uint64
	Text   string
}

// Tail returns the last n complete entries without verifying them.
func Tail(path string, n int) (entries []Entry, err error) {
	for _, name := range []string{path + suffixRotated, path} {
		text, err := readFile(name)
		if err != nil {
			return nil, err
		}

		for line := range bytes.Lines(text) {
			if fields := bytes.Split(line, []byte{'\t'}); len(fields) == 3 {
				number, _ := strconv.ParseUint(string(fields[1]), 10, 64)
				entries = append(entries, Entry{number, string(fields[0])})
			}
		}
	}

	return entries[max(0, len(entries)-n):], nil
}

// readFile treats a missing file as empty. It follows no link, because root reads directories that helpers own.
func readFile(path string) ([]byte, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|regularOnly, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, 2*fileMax))
}

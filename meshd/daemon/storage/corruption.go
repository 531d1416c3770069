package storage

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strconv"
)

// Corruption that a crash cannot explain may affect the only copy of the data, so a corrupt file is never overwritten.
// It is kept under another name, its intact parts are used, and Loaded.Lost marks the state as incomplete.

// damagedMax limits the corrupt copies kept per file.
const damagedMax = 9

// lost records that acknowledged state may be gone.
func (l *loader) lost(text string) {
	if text == "" {
		return
	}
	if l.loaded.Lost != "" {
		text = l.loaded.Lost + "; " + text
	}
	if len(text) <= lostTextMax {
		l.loaded.Lost = text
	}
}

// harmless records corruption that lost no acknowledged state.
func (l *loader) harmless(format string, arguments ...any) {
	text := fmt.Sprintf(format, arguments...)
	l.loaded.Damaged = append(l.loaded.Damaged, text)
	l.loaded.Notes = append(l.loaded.Notes, text)
}

// saveLost persists the loss marker before a repair removes the evidence.
func (l *loader) saveLost() error {
	now := l.writer.inventory
	now.lost = l.loaded.Lost
	if now.lost == l.writer.inventory.lost {
		return nil
	}
	return l.writer.saveInventory(now)
}

// putAside saves data under a new name and returns that name. If data is nil, it renames the file instead.
func (l *loader) putAside(name string, data []byte) (aside string, err error) {
	for n := 1; n <= damagedMax; n++ {
		aside = name + suffixDamaged
		if n > 1 {
			aside += "." + strconv.Itoa(n)
		}

		present, err := l.disk.Read(aside, SnapshotMax+envelopeSize+8)
		if err == nil && data != nil && bytes.Equal(present, data) {
			return aside, nil // already saved by an earlier start
		}
		if !missing(err) {
			continue
		}

		if data != nil {
			err = l.writer.install(aside, data)
			if !IsNoSpace(err) {
				return aside, err
			}
		}

		err = l.disk.Rename(name, aside)
		if err != nil {
			return "", fmt.Errorf("storage: %s: %w", name, err)
		}

		return aside, l.disk.Sync()
	}

	return "", fmt.Errorf("storage: %s: %w and cannot be quarantined: move the files named %s%s* away",
		name, ErrDamaged, name, suffixDamaged)
}

// logContent is the readable part of a log.
type logContent struct {
	present bool
	damaged string // describes any corruption other than a torn tail
	entries [][]byte
	records [][]byte // records newer than the snapshot
	last    uint64   // number of the last entry
	whole   int64    // length without the torn tail; valid only if not damaged
	torn    int
	data    []byte
}

// parseLog decodes a log. Entries up to durable are known to have been synced.
func (l *loader) parseLog(data []byte, name string, durable uint64) (logContent, error) {
	content := logContent{present: true, data: data}
	_, rest, err := openEnvelope(data, name, kindLog)
	if newer(err) {
		return content, err
	}
	if err != nil { // the header is written atomically, so it cannot be torn
		content.damaged = "invalid log header"
		rest = data
	}

	for {
		sequence, _, after, ok := nextEntry(rest)
		if !ok || sequence <= content.last {
			break
		}
		l.takeEntry(&content, sequence, rest[:len(rest)-len(after)])
		rest = after
	}

	content.whole, content.torn = int64(len(data)-len(rest)), len(rest)
	later := laterEntries(rest, content.last)
	switch {
	case content.damaged != "":
	case len(rest) > 0 && max(content.last, l.covers, l.writer.previousLogLast) < durable:
		content.damaged = fmt.Sprintf("entries up to %d were synced, but the one after %d is unreadable", durable, content.last)
	case len(rest) > 0 && !l.tornEnd(rest, len(later) > 0):
		content.damaged = fmt.Sprintf("the entry after %d is corrupt and is not the last", content.last)
	}

	if content.damaged != "" {
		for _, entry := range later {
			l.takeEntry(&content, binary.BigEndian.Uint64(entry[8:]), entry)
		}
	}

	return content, nil
}

func (l *loader) takeEntry(content *logContent, sequence uint64, entry []byte) {
	content.entries = append(content.entries, entry)
	if sequence > l.covers {
		content.records = append(content.records, entry[entryHeaderSize:])
	}
	content.last = sequence
}

// tornEnd reports whether a crash can explain the bytes after the last valid entry. A killed process leaves a prefix of
// its write; a power cut leaves any subset of the pages of one batch.
func (l *loader) tornEnd(rest []byte, followed bool) bool {
	if l.writer.bootID == "" || l.writer.bootID != l.expected.bootID {
		return len(rest) <= appendBytesMax+appendsMax*entryHeaderSize
	}
	if len(rest) < entryHeaderSize {
		return !followed
	}

	length := int64(binary.BigEndian.Uint32(rest))
	plausible := length > 0 && length <= RecordMax
	truncated := length > int64(len(rest)-entryHeaderSize)
	return !followed && plausible && truncated
}

// laterEntries scans past corruption for valid entries at any offset.
func laterEntries(data []byte, last uint64) (entries [][]byte) {
	for len(data) >= entryHeaderSize {
		// Reject implausible lengths and sequence numbers before computing a checksum.
		sequence := binary.BigEndian.Uint64(data[8:])
		if data[0] != 0 || sequence <= last || sequence-last > 1<<24 {
			data = data[1:]
			continue
		}

		_, _, after, ok := nextEntry(data)
		if !ok {
			data = data[1:]
			continue
		}

		entries = append(entries, data[:len(data)-len(after)])
		last, data = sequence, after
	}

	return entries
}

package backup

import (
	"archive/tar"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"

	"colloid.net/ipc/volumepb"
)

// memberWriter adds a volume's piece to differencesFile. Its size is not known in advance, so each write becomes a member
// named VOLUME/OFFSET.
type memberWriter struct {
	archive *tar.Writer
	volume  string
	bytes   uint64
	err     error // of the archive
}

func (w *memberWriter) Write(p []byte) (int, error) {
	w.err = writeMember(w.archive, fmt.Sprint(w.volume, "/", w.bytes), p)
	if w.err != nil {
		return 0, w.err
	}

	w.bytes += uint64(len(p))
	return len(p), nil
}

// copyMembers reverses memberWriter. It reads no further than the volume's members.
func copyMembers(to io.Writer, differences io.Reader, volume string) error {
	archive := tar.NewReader(differences)
	for isFound := false; ; {
		header, err := archive.Next()
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return fmt.Errorf("read the archive of changes: %w", err)
		case path.Dir(header.Name) == volume:
			isFound = true
			if _, err := io.Copy(to, archive); err != nil {
				return fmt.Errorf("copy the changes: %w", err)
			}
		case isFound:
			return nil
		}
	}
}

// archiveWriter wraps an archive in records of a chain.
type archiveWriter struct{ to io.Writer }

func (w archiveWriter) Write(p []byte) (int, error) {
	for part := range slices.Chunk(p, volumepb.MessageMax/2) {
		if _, err := protodelim.MarshalTo(w.to, &volumepb.Delta{Archive: part}); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// dumpChain writes the pieces of a snapshot volume's state as volumepb.Delta records.
func dumpChain(ctx context.Context, from storage, pieces []*entry, volume string, to io.Writer) error {
	copyPiece := func(_ *entry, differences io.Reader) error { return copyMembers(to, differences, volume) }
	if err := eachFile(ctx, from, pieces[:1], differencesFile, copyPiece); err != nil {
		return err
	}

	file := volumeFile(volume)
	if err := from.dump(ctx, pieces[0].snapshots[file], file, archiveWriter{to}); err != nil {
		return &pieceError{pieces[0], file, err}
	}
	if _, err := protodelim.MarshalTo(to, &volumepb.Delta{End: true}); err != nil {
		return fmt.Errorf("end the full backup's archive: %w", err)
	}

	return eachFile(ctx, from, pieces[1:], differencesFile, copyPiece)
}

// dumpsMax limits the runs of restic for one chain. Each takes about 100 MiB of memory.
const dumpsMax = 4

// eachFile passes one file of each entry to visit, which need not read all of it. An error is a *pieceError.
func eachFile(ctx context.Context, from storage, entries []*entry, file string, visit func(*entry, io.Reader) error) error {
	// restic reads one snapshot in each run, and a small difference takes much less time than restic needs to derive its key
	// and to connect. So the next runs begin early, and wait until their output is read.
	window := 1
	if file == differencesFile {
		window = dumpsMax
	}

	var started []*fileReader
	defer func() {
		for _, r := range started {
			r.close()
		}
	}()

	for i, e := range entries {
		for len(started) < min(i+window, len(entries)) {
			started = append(started, openFile(ctx, from, entries[len(started)], file))
		}

		if err := visit(e, started[i]); err != nil {
			return &pieceError{e, file, err}
		}
		started[i].close()
	}

	return nil
}

// fileReader is a file of the repository.
type fileReader struct {
	io.Reader
	close func() // returns once restic has exited; it may be called again
}

func openFile(ctx context.Context, from storage, e *entry, file string) *fileReader {
	ctx, cancel := context.WithCancel(ctx)
	output := newQueue()
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		output.finish(from.dump(ctx, e.snapshots[file], file, output))
	}()

	return &fileReader{output, func() {
		cancel()
		output.abandon()
		<-exited
	}}
}

// checkChain rebuilds one chain of the newest backup, and compares it with what the volume had.
func (u *unit) checkChain(ctx context.Context) {
	var chains []state
	var known catalog
	u.update(func(s *schedule, now time.Time) { chains, known = s.chains(now), s.catalog })
	if len(chains) == 0 {
		return
	}

	var isWrong bool
	var err error
	chosen := chains[rand.IntN(len(chains))]
	u.backUpDuring(ctx, func() { isWrong, err = u.compare(ctx, known, chosen) })
	if ctx.Err() != nil {
		return
	}

	u.suspect(err)
	if isWrong {
		slog.Error("a backup differs from its volume", "volume", chosen.Name, "id", chosen.in.ID, "error", err)
		_, err = u.verifyFiles(ctx, nil, nil, wrongTag(chosen.Name, chosen.origin))
	}

	u.update(func(s *schedule, now time.Time) {
		s.memory.ChainChecked = now
		if err != nil {
			slog.Warn("cannot verify a chain", "volume", chosen.Name, "error", err)
			s.memory.ChainChecked = now.Add(min(0, archiveInterval-s.policy.CheckEvery)) // another is tried within a day
		}
	})
}

// compare reports whether a chain that can be read leads to other data than its state had.
func (u *unit) compare(ctx context.Context, known catalog, s state) (isWrong bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, maintenanceTimeout, errors.New("the check did not finish in time"))
	defer cancel()

	if s.DiskSize != 0 {
		return u.compareDisk(ctx, known, s)
	}

	pieces, err := known.findChain(s.in.ID, s.Name)
	if err != nil {
		return false, err
	}

	v, err := u.source.openVolume(ctx, s.Name)
	if err != nil {
		return false, err
	}
	v.close()

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_VERIFY}
	request.Content, _ = hex.DecodeString(s.Content) // no chain leads to an invalid one
	unreadable := make(chan error, 1)
	err = v.exchange(ctx, request, func(conn *volumepb.Conn) error {
		if err := conn.Send(request); err != nil {
			return fmt.Errorf("ask volumed to verify the backup: %w", err)
		}

		go func() {
			last := &volumepb.Reply{Done: true}
			if err := dumpChain(ctx, pacedStorage{u.repository, u.backgroundPace()}, pieces, s.Name, conn); err != nil {
				unreadable <- err
				last.Error = fmt.Sprintf("%.500q", err)
			}
			_ = conn.Send(last) // Wait reports a broken stream
		}()

		reply, err := conn.Wait(nil)
		if len(unreadable) > 0 {
			return <-unreadable
		}

		isWrong = reply.GetDamaged()
		return err
	})

	return isWrong, err
}

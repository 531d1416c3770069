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
	w.err = w.archive.WriteHeader(&tar.Header{Name: fmt.Sprint(w.volume, "/", w.bytes), Size: int64(len(p)), Mode: 0o600})
	if w.err == nil {
		_, w.err = w.archive.Write(p)
	}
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
			return err
		case path.Dir(header.Name) == volume:
			isFound = true
			if _, err := io.Copy(to, archive); err != nil {
				return err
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

// dumpChain writes the pieces of a volume's state as volumepb.Delta records.
func (r *repository) dumpChain(ctx context.Context, pieces []*entry, volume string, to io.Writer) error {
	describe := func(e *entry, err error) error {
		return fmt.Errorf("read the %s of %s in backup %s: %w", e.links[volume].piece, volume, e.ID, err)
	}

	if err := r.dumpArchive(ctx, pieces[0], volume, to); err != nil {
		return describe(pieces[0], err)
	}

	// restic reads one snapshot in each run, and a small difference takes much less time than restic needs to derive its key
	// and to connect. So the next runs begin early, and wait until their output is read.
	differences := pieces[1:]
	var started []*differencesReader
	defer func() {
		for _, d := range started {
			d.close()
		}
	}()

	for i, e := range differences {
		for len(started) < min(i+dumpsMax, len(differences)) {
			started = append(started, r.openDifferences(ctx, differences[len(started)]))
		}

		if err := copyMembers(to, started[i], volume); err != nil {
			return describe(e, err)
		}
		started[i].close()
	}

	return nil
}

// dumpsMax limits the runs of restic for one chain. Each takes about 100 MiB of memory.
const dumpsMax = 4

// dumpArchive writes the first piece of a chain.
func (r *repository) dumpArchive(ctx context.Context, e *entry, volume string, to io.Writer) error {
	differences := r.openDifferences(ctx, e)
	err := copyMembers(to, differences, volume)
	differences.close()
	if err != nil {
		return err
	}

	if err := r.dump(ctx, e.snapshots[volumeFile(volume)], volumeFile(volume), archiveWriter{to}); err != nil {
		return err
	}

	_, err = protodelim.MarshalTo(to, &volumepb.Delta{End: true})
	return err
}

// differencesReader is the differencesFile of a backup.
type differencesReader struct {
	io.Reader
	close func() // returns once restic has exited; it may be called again
}

func (r *repository) openDifferences(ctx context.Context, e *entry) *differencesReader {
	ctx, cancel := context.WithCancel(ctx)
	output, feed := io.Pipe()
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		feed.CloseWithError(r.dump(ctx, e.snapshots[differencesFile], differencesFile, feed))
	}()

	return &differencesReader{output, func() {
		cancel()
		output.Close()
		<-exited
	}}
}

// checkChain has a volume's owner rebuild one chain of the newest backup, and compare it with its hashes. If it is damaged,
// the volume's next backup begins a new chain.
func (u *unit) checkChain(ctx context.Context) {
	var chains []state
	var known catalog
	u.update(func(s *schedule, now time.Time) { chains, known = s.chains(now), s.catalog })

	var chosen state
	var isDamaged bool
	var err error
	if len(chains) > 0 {
		chosen = chains[rand.IntN(len(chains))]
		isDamaged, err = u.verify(ctx, known, chosen)
	}
	if isDamaged { // a destination that has gone away is not damaged
		_, unreachable := u.list(ctx)
		isDamaged = unreachable == nil
	}

	u.update(func(s *schedule, now time.Time) {
		switch {
		case ctx.Err() != nil:
		case isDamaged:
			s.memory.ChainChecked = now
			s.memory.ChainDamage = fmt.Sprintf("volume %s cannot be restored from backup %s: %v", chosen.Name, chosen.in.ID, err)
			s.distrust(chosen.Name)
		case err != nil:
			slog.Warn("cannot verify a chain", "volume", chosen.Name, "error", err)
			s.memory.ChainChecked = now.Add(min(0, archiveInterval-s.policy.CheckEvery)) // another is tried within a day
		default:
			s.memory.ChainChecked = now
			s.memory.ChainDamage = ""
		}
	})
}

func (u *unit) verify(ctx context.Context, known catalog, s state) (isDamaged bool, err error) {
	pieces, err := known.findChain(s.in.ID, s.Name)
	if err != nil {
		return false, err
	}

	v, err := u.source.openVolume(ctx, s.Name)
	if err != nil {
		return false, err
	}
	v.close()

	ctx, cancel := context.WithTimeoutCause(ctx, maintenanceTimeout, errors.New("the check did not finish in time"))
	defer cancel()

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_VERIFY}
	request.Content, _ = hex.DecodeString(s.Content) // no chain leads to an invalid one
	err = v.exchange(ctx, request, func(conn *volumepb.Conn) error {
		if err := conn.Send(request); err != nil {
			return err
		}

		go func() {
			last := &volumepb.Reply{Done: true}
			if err := u.repository.dumpChain(ctx, pieces, s.Name, conn); err != nil {
				last.Error = fmt.Sprintf("%.500q", err)
			}
			_ = conn.Send(last) // Wait reports a broken stream
		}()

		reply, err := conn.Wait(nil)
		isDamaged = reply.GetDamaged()
		return err
	})

	return isDamaged, err
}

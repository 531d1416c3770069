package backup

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
)

const (
	requestsMax = 8 // served at once
	// clientTimeout limits how long a client may take to send its request, and to close the stream after the reply.
	clientTimeout = time.Minute
	argumentMax   = 512
)

// accept serves the requests that arrive through meshd until ctx is cancelled.
func (u *unit) accept(ctx context.Context) {
	var group sync.WaitGroup
	defer group.Wait()

	for range requestsMax {
		group.Go(func() {
			for ctx.Err() == nil {
				if err := u.acceptOne(ctx); err != nil {
					slog.Debug("cannot accept a request", "error", err)
					sleep(ctx, reportInterval) // meshd is restarting
				}
			}
		})
	}
}

func (u *unit) acceptOne(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	stream, input, name, err := u.awaitRequest(ctx)
	if err != nil {
		return err
	}

	timeout := time.AfterFunc(clientTimeout, func() { cancel(nil) })
	defer timeout.Stop()

	_, argument, err := api.ReadFrame(input, argumentMax, nil)
	if err != nil {
		return fmt.Errorf("read the request: %w", err)
	}

	timeout.Stop()
	answers := make(answerQueue, blocks.OffersMax)
	go func() {
		answers.fill(input)
		cancel(nil)
		close(answers)
	}()

	reply := watchProgress(&frameWriter{to: stream}, cancel)
	defer reply.timer.Stop()

	last := api.AppendReply(nil, nil)
	if err := u.answer(ctx, name, string(argument), reply, answers); err != nil {
		last = api.AppendError(nil, api.ErrorIO, err.Error())
	}

	timeout.Reset(clientTimeout)
	_, _ = stream.Write(last) // the client notices a reply without an end
	<-ctx.Done()              // closing the stream earlier would discard the data in flight
	return nil
}

// awaitRequest returns the next stream and its name. The stream is closed when ctx is cancelled.
func (u *unit) awaitRequest(ctx context.Context) (*api.Stream, *bufio.Reader, string, error) {
	u.acceptMutex.Lock() // meshd allows one waiting stream
	defer u.acceptMutex.Unlock()

	stream, err := u.source.dialer.OpenStream(api.StreamOpen{Kind: api.StreamBackupAccept, Name: "backup"})
	if err != nil {
		return nil, nil, "", err
	}

	context.AfterFunc(ctx, func() { stream.Close() })
	input := bufio.NewReader(stream)
	line, err := input.ReadSlice('\n')
	if err != nil {
		return nil, nil, "", fmt.Errorf("wait for a request: %w", err)
	}
	return stream, input, strings.TrimSpace(string(line)), nil
}

// answerQueue has the bytes that follow a request. They are read at once, so that the end of the stream is noticed.
type answerQueue chan byte

// fill returns when the client closes the stream, or sends more than it can have been asked for.
func (q answerQueue) fill(input io.ByteReader) {
	for {
		answer, err := input.ReadByte()
		if err != nil || len(q) == cap(q) {
			return
		}
		q <- answer
	}
}

func (q answerQueue) Read(p []byte) (int, error) {
	answer, isOpen := <-q
	if !isOpen {
		return 0, io.EOF
	}
	return copy(p, []byte{answer}), nil
}

// duplex joins the two directions of a transfer.
type duplex struct {
	io.Reader
	io.Writer
}

// frameWriter writes the payload of a reply.
type frameWriter struct {
	to    io.Writer
	frame []byte
}

func (w *frameWriter) Write(p []byte) (int, error) {
	for piece := range slices.Chunk(p, api.ReplyChunkMax) {
		w.frame = api.AppendFrame(w.frame[:0], byte(api.OK), piece)
		if _, err := w.to.Write(w.frame); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func (u *unit) answer(ctx context.Context, name, argument string, reply *progressWriter, answers io.Reader) error {
	switch name {
	case api.BackupList:
		c, err := u.list(ctx)
		if err != nil && !errors.Is(err, errNoRepository) {
			return err
		}
		return json.NewEncoder(reply).Encode(c.backups())
	case api.BackupNow:
		reply.timer.Stop() // a backup takes as long as it makes progress
		backup, err := u.request(ctx, strings.Fields(argument), reply.to)
		if err == nil {
			backup, err = u.readBack(ctx, backup)
		}
		if err != nil {
			return err
		}
		return json.NewEncoder(reply).Encode(backup)
	case api.BackupVerify:
		reply.timer.Stop()
		verification, err := u.verifyAll(ctx)
		if err != nil {
			return err
		}
		return json.NewEncoder(reply).Encode(verification)
	case api.BackupDigest:
		var known catalog
		u.update(func(s *schedule, _ time.Time) { known = s.catalog }) // the client has just listed it
		e, err := known.get(argument)
		if err != nil {
			return err
		}
		return json.NewEncoder(reply).Encode(e.definitions)
	case api.BackupRead:
		id, file, _ := strings.Cut(argument, "/")
		return u.readFile(ctx, id, file, reply)
	}

	// meshd has compared only the name of the stream with the signed transfers.
	t, err := api.ParseTransfer(argument)
	if err != nil || t.StreamName() != name {
		return fmt.Errorf("the request %.40q is unknown", name)
	}
	return u.transfer(ctx, t, duplex{answers, reply})
}

// request has the worker make a backup, which continues if ctx is cancelled. Each second in which that backup or the one
// ahead of it advances, request writes a line with the bytes saved so far.
func (u *unit) request(ctx context.Context, options []string, progress io.Writer) (api.Backup, error) {
	u.waiters.Add(1)
	defer u.waiters.Add(-1)

	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()

	before := u.repository.saved.Load()
	reported := before
	requests := u.requests
	done := make(chan result, 1)
	o := order{
		requestedAt: time.Now(), done: done,
		isFull: slices.Contains(options, api.BackupFull), acceptsOlder: slices.Contains(options, api.BackupAcceptOlder),
	}
	for {
		select {
		case requests <- o:
			requests = nil
		case <-ticker.C:
			if saved := u.repository.saved.Load(); saved != reported {
				reported = saved
				_, _ = fmt.Fprintln(progress, saved-before) // a broken stream cancels ctx
			}
		case r := <-done:
			return r.backup, r.err
		case <-ctx.Done():
			return api.Backup{}, ctx.Err()
		}
	}
}

// withBackup passes read a catalog that has a backup, and keeps the hosts from pruning meanwhile.
func (u *unit) withBackup(ctx context.Context, id string, read func(catalog) error) error {
	var known catalog
	u.update(func(s *schedule, _ time.Time) {
		known = s.catalog
		u.readers++
	})
	defer u.update(func(*schedule, time.Time) { u.readers-- })

	if _, err := known.get(id); err != nil { // another host may have just made it
		known, err = u.list(ctx)
		if err != nil {
			return err
		}
	}

	err := read(known)
	if ctx.Err() == nil {
		u.suspect(err)
	}
	return err
}

// readFile serves api.BackupRead. Only the catalog's own names reach restic.
func (u *unit) readFile(ctx context.Context, id, name string, to io.Writer) error {
	slog.Info("reading a backup", "id", id, "file", name)
	return u.withBackup(ctx, id, func(known catalog) error {
		snapshotID, file, err := known.find(id, name)
		if err != nil {
			return err
		}
		return u.repository.dump(ctx, snapshotID, file, to)
	})
}

// transfer serves api.BackupTransfer.
func (u *unit) transfer(ctx context.Context, t api.Transfer, receiver io.ReadWriter) error {
	slog.Info("reading a backup", "id", t.Backup, "volume", t.Source, "target", t.Target)
	return u.withBackup(ctx, t.Backup, func(known catalog) error {
		pieces, err := known.findChain(t.Backup, t.Source)
		if err != nil {
			return err
		}

		from, release := u.shared.open(u.repository, u.repository.directory, pieces, t.Source)
		defer release()
		if !pieces[0].isUploaded() {
			return dumpChain(ctx, from, pieces, t.Source, receiver)
		}

		sums := openRemainders(u.repository.directory)
		defer sums.close()
		return dumpDisk(ctx, from, known, t, sums, receiver)
	})
}

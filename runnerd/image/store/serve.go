package store

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"colloid.net/ipc/packet"
	"colloid.net/runnerd/image/manifest"
)

// Serve handles requests until the peer disconnects or the idle timeout expires, and then returns nil. It returns an
// error on a protocol violation.
func (s *Store) Serve(conn *packet.Conn, idle time.Duration) error {
	server := &server{store: s, conn: conn, slots: make(chan struct{}, RequestsMax)}
	quit := make(chan struct{})
	defer close(quit)

	server.touch()
	go server.watch(idle, quit)
	for {
		var request Request
		file, err := conn.Receive(&request)
		switch {
		case errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed):
			server.running.Wait()
			return nil
		case err != nil:
			return err
		case request.Version != Version:
			return fmt.Errorf("request has version %d, expected %d", request.Version, Version)
		}

		server.begin()
		server.slots <- struct{}{}
		server.running.Add(1)

		go func() {
			defer func() { <-server.slots; server.running.Done(); server.end() }()
			if file != nil {
				defer file.Close()
			}
			server.answer(&request, file)
		}()
	}
}

type server struct {
	store   *Store
	conn    *packet.Conn
	slots   chan struct{}
	running sync.WaitGroup

	mutex  sync.Mutex
	active int
	last   time.Time // when the last request ended
}

func (v *server) touch() { v.mutex.Lock(); v.last = time.Now(); v.mutex.Unlock() }
func (v *server) begin() { v.mutex.Lock(); v.active++; v.mutex.Unlock() }
func (v *server) end()   { v.mutex.Lock(); v.active--; v.last = time.Now(); v.mutex.Unlock() }

// watch closes the connection when idle. If a request is in flight, runnerd sees EOF and retries with a new process.
func (v *server) watch(idle time.Duration, quit chan struct{}) {
	tick := time.NewTicker(max(idle/4, 10*time.Millisecond))
	defer tick.Stop()

	for {
		select {
		case <-quit:
			return
		case <-tick.C:
		}

		v.mutex.Lock()
		over := v.active == 0 && time.Since(v.last) > idle
		v.mutex.Unlock()
		if over {
			v.conn.Close()
			return
		}
	}
}

// answer handles one request and sends its replies, with Done set on the last.
func (v *server) answer(request *Request, file *os.File) {
	reply := Reply{ID: request.ID, Done: true}
	var unsent error // first error from sending a reply
	send := func(r Reply) {
		r.ID = request.ID
		if err := v.conn.Send(r, nil); unsent == nil {
			unsent = err
		}
	}

	err := v.carryOut(request, file, &reply, send)
	if err == nil && unsent == nil {
		send(reply)
	}
	if err == nil && unsent != nil {
		// The reply was too large. Send an error so that the client does not wait forever.
		err = fmt.Errorf("image store: cannot send the reply for this image: %w", unsent)
	}

	if err != nil {
		var no refusal
		send(Reply{Done: true, Error: shorten(err.Error()), Absent: errors.Is(err, ErrAbsent), Refused: errors.As(err, &no),
			Preempted: errors.Is(err, errPreempted), NoSpace: IsNoSpace(err)})
	}
}

const errorMax = 2048

func shorten(text string) string {
	if len(text) > errorMax {
		return text[:errorMax] + "..."
	}
	return text
}

func (v *server) carryOut(q *Request, file *os.File, reply *Reply, send func(Reply)) (err error) {
	progress := func(layer, layers int, bytes int64) { send(Reply{Layer: layer, Layers: layers, Bytes: bytes}) }
	var image Image
	var config manifest.Config
	s := v.store

	switch q.Operation {
	case OperationFind:
		image, config, err = s.Find(q.Digest)
		reply.Image, reply.Config = &image, &config
	case OperationMissing:
		if len(q.Diffs) > manifest.LayersMax {
			return fmt.Errorf("%d layers, expected at most %d", len(q.Diffs), manifest.LayersMax)
		}
		reply.Missing = s.Missing(q.Diffs)
	case OperationImport:
		image, config, err = s.Import(Blobs(filepath.Join(s.directory, blobsName)),
			ImportSpec{References: named(q.Reference), Digest: q.Digest, Architecture: q.Architecture, Prefetch: q.Prefetch}, progress)
		reply.Image, reply.Config = &image, &config
	case OperationLoad:
		if file == nil {
			return errors.New("the request has no file descriptor")
		}
		return s.Load(file, q.Architecture, q.Prefixes, progress, func(i Image) { send(Reply{Image: &i}) })
	case OperationMount:
		reply.Path, err = s.mountRoot(q.Name, rootDescription{Digest: q.Digest, IDs: q.IDs, DiskMiB: q.DiskMiB, Kept: q.Kept})
	case OperationUnmount:
		err = s.Unmount(q.Name)
	case OperationRemove:
		if len(q.Names) > 0 {
			return s.RemoveNames(q.Digest, q.Names)
		}
		err = s.Remove(q.Digest)
	case OperationList:
		var images []Image
		images, err = s.List()
		for i := range images {
			send(Reply{Image: &images[i]})
		}
	default:
		err = fmt.Errorf("operation %.40q is unknown", q.Operation)
	}

	return err
}

func named(reference string) []string {
	if reference == "" {
		return nil
	}
	return []string{reference}
}

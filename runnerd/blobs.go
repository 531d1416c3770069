package runnerd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
)

// blobTimeout is how long meshd has to find a cell with a blob. It tries up to three.
const blobTimeout = 12 * time.Second

// blobRequests tracks the blobs requested from other cells through meshd. Only the supervisor goroutine accesses it.
type blobRequests struct {
	number  uint64
	waiting map[uint64]*blobRequest
}

type blobRequest struct {
	session *session
	answer  chan blobAnswer // buffered
}

type blobAnswer struct {
	file *os.File
	cell uint64
	err  error
}

// peers implements image.Peers.
type peers struct{ supervisor *Supervisor }

var (
	errNoMeshd   = fmt.Errorf("%w: meshd is not connected", image.ErrUnknown)
	errMeshdBusy = fmt.Errorf("%w: meshd is busy", image.ErrUnknown)
)

// Blob implements image.Peers.
func (p peers) Blob(ctx context.Context, of, digest [32]byte, offset int64, avoid []uint64) (*os.File, uint64, error) {
	s := p.supervisor
	var number uint64
	request := &blobRequest{answer: make(chan blobAnswer, 1)}
	err := errNoMeshd
	s.do(func() { number, err = s.askForBlob(request, of, digest, offset, avoid) })
	if err != nil {
		return nil, 0, err
	}

	timer := time.NewTimer(blobTimeout)
	defer timer.Stop()

	select {
	case answer := <-request.answer:
		return answer.file, answer.cell, answer.err
	case <-timer.C:
		err = fmt.Errorf("%w: meshd did not find a host within %v", image.ErrUnknown, blobTimeout)
	case <-ctx.Done():
		err = ctx.Err()
	case <-s.quit:
		return nil, 0, os.ErrClosed
	}

	s.do(func() {
		delete(s.blobs.waiting, number)
	})
	select { // the reply may have raced with the cancellation
	case answer := <-request.answer:
		return answer.file, answer.cell, answer.err
	default:
		return nil, 0, err
	}
}

// askForBlob asks meshd to fetch a blob of an image, from offset on, from a cell that is not in avoid. It returns the number
// under which request waits for the answer.
func (s *Supervisor) askForBlob(request *blobRequest, image, digest [32]byte, offset int64, avoid []uint64) (uint64, error) {
	if s.session == nil {
		return 0, errNoMeshd
	}

	s.blobs.number++
	request.session = s.session
	wanted := &runnerpb.BlobRequest{
		Number: s.blobs.number, Image: image[:], Digest: digest[:], Offset: uint64(offset), Avoid: avoid,
	}
	if !s.session.Send(&runnerpb.Event{Body: &runnerpb.Event_BlobRequest{BlobRequest: wanted}}) {
		return 0, errMeshdBusy
	}
	if s.blobs.waiting == nil {
		s.blobs.waiting = map[uint64]*blobRequest{}
	}

	s.blobs.waiting[wanted.Number] = request
	return wanted.Number, nil
}

// take removes and returns a pending request, or returns nil.
func (b *blobRequests) take(from *session, number uint64) *blobRequest {
	request := b.waiting[number]
	if request == nil || request.session != from {
		return nil
	}
	delete(b.waiting, number)
	return request
}

// refused handles meshd's reply that no cell has a blob.
func (b *blobRequests) refused(from *session, m *runnerpb.NoBlob) {
	if request := b.take(from, m.Request); request != nil {
		err := fmt.Errorf("%.200q", m.Reason)
		switch {
		case m.Alone && m.Busy:
			err = errors.Join(image.ErrAlone, image.ErrUnknown)
		case m.Alone:
			err = image.ErrAlone
		case m.Pushed && m.Busy:
			err = image.ErrBusy
		case m.Pushed:
			err = fmt.Errorf("%w: %w", image.ErrUnanswered, err)
		case m.Busy:
			err = fmt.Errorf("%w: %w", image.ErrUnknown, err)
		}
		request.answer <- blobAnswer{err: err}
	}
}

// disconnected fails the pending requests of a closed session.
func (b *blobRequests) disconnected(from *session) {
	for number, request := range b.waiting {
		if request.session == from {
			delete(b.waiting, number)
			request.answer <- blobAnswer{err: errNoMeshd}
		}
	}
}

// attachSink creates the socket for a blob transfer. meshd writes and the fetcher reads.
func (s *Supervisor) attachSink(from *session, channel uint64, m *runnerpb.BlobSink) {
	request := s.blobs.take(from, m.Request)
	if request == nil {
		from.Reply(channel, errors.New("no pending request for this blob"))
		return
	}

	from.Pass(channel, func() (*os.File, error) {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			request.answer <- blobAnswer{err: err}
			return nil, err
		}
		request.answer <- blobAnswer{file: os.NewFile(uintptr(pair[0]), "blob"), cell: m.Cell}
		return os.NewFile(uintptr(pair[1]), "blob"), nil
	})
}

// attachBlob serves a blob to another cell, if policy allows.
func (s *Supervisor) attachBlob(from *session, channel uint64, m *runnerpb.Blob) error {
	if len(m.Digest) != 32 || m.Offset > 1<<62 {
		return fmt.Errorf("invalid blob request: digest of %d bytes, offset %d", len(m.Digest), m.Offset)
	}
	if err := from.Admit(); err != nil {
		from.Reply(channel, err)
		return nil
	}

	digest := image.Digest(m.Digest)
	from.Pass(channel, func() (*os.File, error) {
		if err := s.writer.Admit(); err != nil {
			return nil, err
		}

		file, err := s.images.Shared(digest, int64(m.Offset))
		s.post(func() { from.Audit("serve blob "+digest.String(), err) })
		return file, err
	})

	return nil
}

// sharing returns the image sharing policy. It must not run on the supervisor goroutine.
func (s *Supervisor) sharing() policy.Sharing {
	sharing := policy.ShareNone
	s.do(func() { sharing = s.policy.ImagesShared })
	return sharing
}

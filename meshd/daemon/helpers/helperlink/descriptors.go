package helperlink

import (
	"fmt"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/ipc/ring"
)

// FDTimeout is how long a helper may take to pass a requested descriptor.
const FDTimeout = 5 * time.Second

// queuedFDsMax bounds the descriptors that wait for the event loop.
const queuedFDsMax = 64

type request struct {
	done  func(*os.File, error)
	timer *time.Timer
}

// RequestFD sends the command that build makes for a fresh tag, and waits for the helper to pass a descriptor with
// that tag. Unless cancel is called first, done runs exactly once, later, on the event loop: with the file, which it
// then owns, or with an error after RejectFD, FDTimeout or a disconnect.
func (l *Link) RequestFD(build func(tag uint64) proto.Message, done func(*os.File, error)) (cancel func()) {
	l.lastTag++
	tag := l.lastTag
	l.requests[tag] = &request{done, time.AfterFunc(FDTimeout, func() {
		l.RejectFD(tag, fmt.Errorf("%s did not respond within %v", l.name, FDTimeout))
	})}
	l.sendRequest(tag, build(tag))

	return func() { l.take(tag) }
}

// sendRequest sends the command of a request as soon as the ring has room, unless the request is over by then.
func (l *Link) sendRequest(tag uint64, command proto.Message) {
	switch {
	case l.requests[tag] == nil:
	case !l.Connected():
		l.RejectFD(tag, fmt.Errorf("%s is not connected: see `colloid status`", l.name))
	case !l.Send(command):
		time.AfterFunc(sendRetry, func() { l.Post(func() { l.sendRequest(tag, command) }) })
	}
}

// RejectFD fails a request. A Client calls it when the helper reports a refusal. Unknown tags are ignored.
func (l *Link) RejectFD(tag uint64, err error) { l.Post(func() { l.complete(tag, nil, err) }) }

func (l *Link) take(tag uint64) *request {
	r := l.requests[tag]
	if r != nil {
		r.timer.Stop()
		delete(l.requests, tag)
	}
	return r
}

func (l *Link) complete(tag uint64, file *os.File, err error) {
	if r := l.take(tag); r != nil {
		r.done(file, err)
	} else if file != nil {
		file.Close()
	}
}

// receiveFDs hands descriptors to the event loop until the connection closes.
func (l *Link) receiveFDs(r *ring.Link) error {
	queued := make(chan struct{}, queuedFDsMax)
	for {
		tag, file, err := r.ReceiveDescriptor()
		if err != nil {
			return err
		}

		queued <- struct{}{}
		l.Post(func() {
			<-queued
			l.complete(tag, file, nil)
		})
	}
}

package wasm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"golang.org/x/sys/unix"
)

// sockets implements the WASI preview 1 calls on the listeners that runnerd opened and on their connections. It maps
// the module's descriptors to the worker's. wazero's own sockets cannot adopt an inherited listener or be polled.
type sockets map[uint32]int

const (
	// connectionBase is added to the descriptor of a connection, to stay clear of wazero's file table.
	connectionBase   = 1 << 14
	vectorsMax       = 1024
	subscriptionsMax = 1 << 14

	wasiBadDescriptor, wasiFault, wasiInvalid, wasiIO, wasiUnsupported = 8, 21, 28, 29, 58

	wasiNonblock                = 4 // fdflags
	wasiStreamSocket            = 6 // filetype
	subscriptionSize, eventSize = 48, 32
	eventClock, eventWrite      = 0, 2
)

var wasiErrors = map[error]uint64{
	nil: 0, unix.EAGAIN: 6, unix.EBADF: wasiBadDescriptor, unix.ECONNABORTED: 13, unix.ECONNRESET: 15,
	unix.EFAULT: wasiFault, unix.EINVAL: wasiInvalid, unix.EMFILE: 33, unix.ENOTCONN: 53, unix.ENOTSUP: wasiUnsupported,
	unix.EPIPE: 64, unix.ETIMEDOUT: 73,
}

// socketCall handles a WASI function whose first parameter, p[0], is the socket fd.
type socketCall func(m api.Memory, fd int, p []uint32) error

func (s sockets) calls() map[string]socketCall {
	return map[string]socketCall{
		"sock_accept": s.accept,
		"fd_read":     func(m api.Memory, fd int, p []uint32) error { return transfer(m, fd, p, p[3], unix.Readv) },
		"fd_write":    func(m api.Memory, fd int, p []uint32) error { return transfer(m, fd, p, p[3], unix.Writev) },
		"sock_send":   func(m api.Memory, fd int, p []uint32) error { return transfer(m, fd, p, p[4], unix.Writev) },
		"sock_recv": func(m api.Memory, fd int, p []uint32) error {
			m.WriteUint16Le(p[5], 0)
			return transfer(m, fd, p, p[4], func(fd int, buffers [][]byte) (int, error) {
				n, _, _, _, err := unix.RecvmsgBuffers(fd, buffers, nil, int(p[3]&1*unix.MSG_PEEK|p[3]>>1&1*unix.MSG_WAITALL))
				return n, err
			})
		},
		"sock_shutdown":  func(_ api.Memory, fd int, p []uint32) error { return unix.Shutdown(fd, int(p[1]&3)-1) },
		"fd_close":       func(_ api.Memory, fd int, p []uint32) error { delete(s, p[0]); return unix.Close(fd) },
		"fd_prestat_get": func(api.Memory, int, []uint32) error { return unix.EBADF }, // ends the scan for directories
		"fd_fdstat_set_flags": func(_ api.Memory, fd int, p []uint32) error {
			return unix.SetNonblock(fd, p[1]&wasiNonblock != 0)
		},
		"fd_fdstat_get": func(m api.Memory, fd int, p []uint32) error {
			stat := append([]byte{wasiStreamSocket, 7: 0}, bytes.Repeat([]byte{0xff}, 16)...) // all rights
			if flags, _ := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); flags&unix.O_NONBLOCK != 0 {
				stat[2] = wasiNonblock
			}
			return inBounds(m.Write(p[1], stat))
		},
		"fd_filestat_get": func(m api.Memory, _ int, p []uint32) error {
			return inBounds(m.Write(p[1], []byte{16: wasiStreamSocket, 63: 0}))
		},
	}
}

// export overrides the WASI functions in builder. Calls on other descriptors go to wazero.
func (s sockets) export(ctx context.Context, runtime wazero.Runtime, builder wazero.HostModuleBuilder) error {
	standard, err := wasi_snapshot_preview1.NewBuilder(runtime).Compile(ctx)
	if err != nil {
		return err
	}

	const poll = "poll_oneoff"
	calls := s.calls()
	calls[poll] = s.poll
	for name, call := range calls {
		definition := standard.ExportedFunctions()[name]
		fallback := definition.GoFunction().(api.GoModuleFunction)
		handler := func(ctx context.Context, module api.Module, stack []uint64) {
			var p [6]uint32
			for i := range definition.ParamTypes() {
				p[i] = uint32(stack[i])
			}

			fd, isSocket := s[p[0]]
			if !isSocket && name != poll {
				fallback.Call(ctx, module, stack)
				return
			}

			errno, known := wasiErrors[call(module.Memory(), fd, p[:])]
			stack[0] = errno
			if !known {
				stack[0] = wasiIO
			}
		}

		builder.NewFunctionBuilder().
			WithGoModuleFunction(api.GoModuleFunc(handler), definition.ParamTypes(), definition.ResultTypes()).Export(name)
	}

	return nil
}

func inBounds(ok bool) error {
	if !ok {
		return unix.EFAULT
	}
	return nil
}

func (s sockets) accept(m api.Memory, listener int, p []uint32) error {
	fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	if err != nil {
		return err
	}
	number := uint32(connectionBase + fd)
	s[number] = fd
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) // WASI has no setsockopt
	return cmp.Or(unix.SetNonblock(fd, p[1]&wasiNonblock != 0), inBounds(m.WriteUint32Le(p[2], number)))
}

// transfer reads into or writes from the p[2] I/O vectors at p[1], and stores the byte count at result.
func transfer(m api.Memory, fd int, p []uint32, result uint32, do func(int, [][]byte) (int, error)) error {
	vectors, ok := m.Read(p[1], min(p[2], vectorsMax)*8)
	var buffers [][]byte
	for ; ok && len(vectors) > 0; vectors = vectors[8:] {
		var buffer []byte
		buffer, ok = m.Read(binary.LittleEndian.Uint32(vectors), binary.LittleEndian.Uint32(vectors[4:]))
		buffers = append(buffers, buffer)
	}

	if !ok {
		return unix.EFAULT
	}

	n, err := do(fd, buffers)
	if err != nil {
		return err
	}

	return inBounds(m.WriteUint32Le(result, uint32(n)))
}

// subscription is one request of poll_oneoff. It fires when its socket is ready or after its timeout.
type subscription struct {
	event   [eventSize]byte
	timeout time.Duration
}

// parseSubscriptions returns the subscriptions and one poll entry for each. Files are always ready.
func (s sockets) parseSubscriptions(raw []byte) (list []subscription, polls []unix.PollFd) {
	for ; len(raw) >= subscriptionSize; raw = raw[subscriptionSize:] {
		sub, entry, kind := subscription{}, unix.PollFd{Fd: -1, Events: unix.POLLIN}, raw[8]
		copy(sub.event[:], raw[:8]) // user data
		sub.event[10] = kind
		switch fd, isSocket := s[binary.LittleEndian.Uint32(raw[16:])]; {
		case kind == eventClock && raw[40] != 0: // absolute time, which wazero does not support either
			sub.event[8] = wasiUnsupported
		case kind == eventClock:
			sub.timeout = time.Duration(min(binary.LittleEndian.Uint64(raw[24:]), math.MaxInt64))
		case isSocket:
			entry.Fd, sub.timeout = int32(fd), math.MaxInt64
			if kind == eventWrite {
				entry.Events = unix.POLLOUT
			}
		}

		list, polls = append(list, sub), append(polls, entry)
	}

	return list, polls
}

func (s sockets) poll(m api.Memory, _ int, p []uint32) error {
	if p[2] == 0 || p[2] > subscriptionsMax {
		return unix.EINVAL
	}

	raw, ok := m.Read(p[0], p[2]*subscriptionSize)
	if !ok {
		return unix.EFAULT
	}

	list, polls := s.parseSubscriptions(raw)
	first := slices.MinFunc(list, func(a, b subscription) int { return cmp.Compare(a.timeout, b.timeout) })
	var events []byte
	for began := time.Now(); len(events) == 0; {
		timeout := unix.NsecToTimespec(int64(max(0, first.timeout-time.Since(began))))
		if _, err := unix.Ppoll(polls, &timeout, nil); err != nil && err != unix.EINTR {
			return err
		}

		waited := time.Since(began)
		for i, sub := range list {
			if polls[i].Revents != 0 || sub.timeout <= waited {
				events = append(events, sub.event[:]...)
			}
		}
	}

	return inBounds(m.Write(p[1], events) && m.WriteUint32Le(p[3], uint32(len(events)/eventSize)))
}

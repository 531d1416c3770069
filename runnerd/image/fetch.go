package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"sync"
	"syscall"
	"time"

	"colloid.net/ipc/operator"
	"colloid.net/ipc/packet"
	"colloid.net/runnerd/image/registry"
	"colloid.net/runnerd/image/store"
)

// Fetchers run as the first unassigned ID in this range. The overflow UID is unsuitable because other services share
// it.
const (
	fetcherFirst = 61216
	fetcherCount = 16
)

var fetcherUser = sync.OnceValues(func() (uint32, error) {
	for number := fetcherFirst; number < fetcherFirst+fetcherCount; number++ {
		text := strconv.Itoa(number)
		_, errUser := user.LookupId(text)
		_, errGroup := user.LookupGroupId(text)
		if errUser != nil && errGroup != nil {
			return uint32(number), nil
		}
	}

	return 0, fmt.Errorf("no unused user ID at or above %d for fetching images", fetcherFirst)
})

// watchEvery is how often the size of a fetcher's files is checked.
const watchEvery = 200 * time.Millisecond

// granter serves a fetcher's requests. Its methods run on the job's goroutine.
type granter interface {
	// blob opens a blob's file and returns its current size. The caller closes the file.
	blob(ctx context.Context, digest Digest, size int64) (*os.File, int64, error)
	layers(ctx context.Context, layers []registry.Layer) ([]bool, error)
	// peer requests a blob from other cells, starting at offset. The file is nil if none has it.
	peer(ctx context.Context, digest Digest, size, offset int64) (*os.File, registry.Grant)
	lied(why string)
	progress(Progress)
}

// fetch runs a job in a child process for at most the pull's current turn. It waits for the child to exit, after which
// the files cannot change.
func (c *Client) fetch(job *registry.Job, g granter, p *pull) (registry.Message, error) {
	ctx := p.turn
	if err := c.completeJob(job); err != nil {
		return registry.Message{}, err
	}

	conn, theirs, err := packet.Pair()
	if err != nil {
		return registry.Message{}, err
	}
	defer conn.Close()

	command, err := c.fetcherCommand(theirs)
	ahead := p.wanted != nil && !p.isWanted()
	if err == nil {
		err = start(command, ahead)
	}

	theirs.Close()
	if err != nil {
		return registry.Message{}, fmt.Errorf("cannot start a fetcher: %w", err)
	}
	if ahead {
		defer p.managePriority(func(nice int) { raise(command.Process.Pid, nice) })()
	}

	stop := context.AfterFunc(ctx, func() { _ = command.Process.Kill() })
	w := &watcher{process: command.Process, pace: pace{after: c.options.SlowAfter, mark: time.Now()}}
	if job.Kind != registry.JobResolve { // resolving uses no slot, so it is never preempted
		w.pace.awaited = c.awaited
	}

	quit := make(chan struct{})
	go w.watch(quit)
	var last registry.Message
	err = conn.Send(job, nil)
	if err == nil {
		last, err = c.converse(ctx, conn, g, w)
	}

	conn.Close()
	if err != nil {
		_ = command.Process.Kill() // ignore any further messages
	}

	_ = command.Wait()
	stop()
	close(quit)
	switch {
	case ctx.Err() != nil:
		return last, context.Cause(ctx)
	case w.overrun() != nil:
		return last, w.overrun()
	}

	return last, err
}

// completeJob adds the registry policy and credentials to job.
func (c *Client) completeJob(job *registry.Job) error {
	job.Version = registry.Version
	if c.options.Hosts != nil {
		job.Hosts = c.options.Hosts()
	}

	all, err := registry.LoadCredentials(c.options.Credentials, c.options.Owners)
	if err != nil {
		return err
	}
	if credentials, ok := all[registry.HostOf(job.Reference)]; ok {
		job.Credentials = &credentials
	}

	job.Timing = c.options.Timing
	return nil
}

func (c *Client) fetcherCommand(theirs *os.File) (*exec.Cmd, error) {
	first := len(c.options.Command)
	command := exec.Command(c.options.Command[0], append(c.options.Command[1:first:first], registry.Argument)...)
	command.Args[0] = "runnerd"
	command.Stderr = os.Stderr
	command.Dir = "/"

	command.Env = []string{"GOMEMLIMIT=64MiB", "GOTRACEBACK=single"}
	for _, variable := range []string{"SSL_CERT_FILE", "SSL_CERT_DIR"} { // where this host keeps its certificates
		if value, set := os.LookupEnv(variable); set {
			command.Env = append(command.Env, variable+"="+value)
		}
	}

	command.ExtraFiles = []*os.File{theirs}
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if os.Geteuid() == 0 {
		id, err := fetcherUser()
		if err != nil {
			return nil, err
		}
		command.SysProcAttr.Credential = &syscall.Credential{Uid: id, Gid: id}
	}

	return command, nil
}

// converse serves the fetcher's requests until it reports success or failure.
func (c *Client) converse(ctx context.Context, conn *packet.Conn, g granter, w *watcher) (registry.Message, error) {
	for {
		var m registry.Message
		surplus, err := conn.Receive(&m)
		if surplus != nil {
			surplus.Close()
		}
		if err != nil {
			return m, errors.New("the fetcher exited unexpectedly")
		}

		switch m.Kind {
		case registry.MessageBlob:
			file, offset, err := g.blob(ctx, m.Digest, m.Size)
			if err != nil {
				return m, err
			}

			err = w.add(file, m.Size)
			if err == nil {
				err = conn.Send(registry.Grant{Offset: offset}, file)
			}

			file.Close()
			if err != nil {
				return m, err
			}
		case registry.MessageLayers:
			missing, err := g.layers(ctx, m.Layers)
			if err == nil {
				err = conn.Send(registry.Grant{Missing: missing}, nil)
			}
			if err != nil {
				return m, err
			}
		case registry.MessagePeer:
			file, grant := g.peer(ctx, m.Digest, m.Size, m.Offset)
			err := conn.Send(grant, file)
			if file != nil {
				file.Close()
			}
			if err != nil {
				return m, err
			}
		case registry.MessageLied:
			g.lied(m.Error)
		case registry.MessageProgress:
			g.progress(Progress{Bytes: m.Bytes, Total: m.Total, Layer: m.Layer, Layers: m.LayerCount, From: m.From})
		case registry.MessageDone:
			return m, nil
		case registry.MessageFailed:
			if m.NoSpace {
				return m, store.NoSpace(m.Error)
			}
			if m.Refused {
				return m, fetchError{&Refusal{m.Error}, m.Cause}
			}
			return m, fetchError{errors.New(m.Error), m.Cause}
		default:
			return m, fmt.Errorf("unexpected message of kind %.20q from the image fetcher", m.Kind)
		}
	}
}

// fetchError is the failure that a fetcher has reported.
type fetchError struct {
	error
	cause operator.Cause
}

func (e fetchError) Unwrap() error { return e.error }

// CauseOf returns why a registry has not supplied an image.
func CauseOf(err error) operator.Cause {
	failure, _ := errors.AsType[fetchError](err)
	return failure.cause
}

// watcher kills a fetcher that writes more than it declared, which suggests that it is compromised, or that is slow
// while other pulls wait.
type watcher struct {
	process *os.Process
	mutex   sync.Mutex
	files   []watchedFile
	pace    pace
	err     error
}

type watchedFile struct {
	file *os.File
	size int64
}

// grantsMax bounds the blobs of one job: layers, configuration, manifest, index.
const grantsMax = 132

func (w *watcher) add(file *os.File, size int64) error {
	fd, err := syscall.Dup(int(file.Fd()))
	if err != nil {
		return err
	}

	syscall.CloseOnExec(fd)
	w.mutex.Lock()
	defer w.mutex.Unlock()

	w.files = append(w.files, watchedFile{os.NewFile(uintptr(fd), file.Name()), size})
	if info, err := file.Stat(); err == nil {
		w.pace.bytes += info.Size() // exclude resumed bytes from the rate
	}
	if len(w.files) > grantsMax {
		return fmt.Errorf("the image fetcher requested more than %d blobs", grantsMax)
	}

	return nil
}

func (w *watcher) watch(quit chan struct{}) {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()

	for {
		select {
		case <-tick.C:
			w.look()
		case <-quit:
			w.mutex.Lock()
			for _, f := range w.files {
				f.file.Close()
			}
			w.files = nil
			w.mutex.Unlock()
			return
		}
	}
}

func (w *watcher) look() {
	w.mutex.Lock()
	defer w.mutex.Unlock()

	bytes := int64(0)
	for _, f := range w.files {
		info, err := f.file.Stat()
		if err != nil {
			continue
		}

		bytes += info.Size()
		if info.Size() > f.size && w.err == nil {
			w.err = &Refusal{fmt.Sprintf("the fetcher wrote %d bytes for a blob of %d bytes", info.Size(), f.size)}
			_ = w.process.Kill()
		}
	}

	if w.pace.slow(time.Now(), bytes) && w.err == nil {
		w.err = errSlow
		_ = w.process.Kill()
	}
}

func (w *watcher) overrun() error {
	w.look()
	w.mutex.Lock()
	defer w.mutex.Unlock()
	return w.err
}

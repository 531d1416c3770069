package runnerd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/audit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
	"colloid.net/ipc/packet"
	"colloid.net/runnerd/image"
	"colloid.net/runnerd/policy"
)

const (
	operatorsMax    = 16 // connections at a time
	operatorTimeout = 5 * time.Second
	operatorMode    = 0o660
)

// operators serves the operator socket. It accesses supervisor state only through do.
type operators struct {
	supervisor *Supervisor
	listener   *net.UnixListener
	group      int64 // GID allowed to connect, or -1
	slots      chan struct{}
}

// ServeOperators serves the operator socket at path until Close. meshd may own the directory, because the CLI verifies
// the server's credentials.
//
// A failure also raises an alarm, because the instances do not need the socket, and runnerd goes on without it.
func (s *Supervisor) ServeOperators(path string) error {
	err := s.serveOperators(path)
	if err != nil {
		s.raiseForOperators("images cannot be pulled or loaded through this host: " + err.Error())
	}
	return err
}

// raiseForOperators raises an alarm about the operator socket, which lasts until runnerd restarts.
func (s *Supervisor) raiseForOperators(text string) {
	slog.Error(text)
	s.post(func() {
		s.alarms = append(s.alarms, api.AlarmRunnerDegraded.Warning(text,
			"Fix that cause on the host, and run `systemctl restart colloid-runnerd`.").ForItem("socket"))
		s.relist()
	})
}

func (s *Supervisor) serveOperators(path string) error {
	o := &operators{supervisor: s, group: -1, slots: make(chan struct{}, operatorsMax)}
	if group, err := user.LookupGroup(api.GroupWrite); err == nil {
		if number, err := strconv.ParseUint(group.Gid, 10, 32); err == nil {
			o.group = int64(number)
		}
	}

	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("runnerd: remove the old socket: %w", err)
	}

	listener, err := net.ListenUnix("unixpacket", &net.UnixAddr{Name: path, Net: "unixpacket"})
	if err != nil {
		return fmt.Errorf("runnerd: listen on the operator socket: %w", err)
	}
	if err := o.protect(path); err != nil {
		listener.Close()
		return fmt.Errorf("runnerd: set permissions of the operator socket: %w", err)
	}

	o.listener = listener
	go func() { <-s.quit; listener.Close() }()
	go o.serve()
	return nil
}

// protect sets the socket's mode and group, guarding against meshd replacing the path.
func (o *operators) protect(path string) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)

	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return err
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFSOCK || int(stat.Uid) != os.Geteuid() {
		return fmt.Errorf("%s was replaced after it was created", path)
	}

	name := fmt.Sprintf("/proc/self/fd/%d", fd)
	if o.group >= 0 {
		if err := os.Chown(name, -1, int(o.group)); err != nil {
			o.supervisor.raiseForOperators(fmt.Sprintf("the group %s cannot manage this host's images: %v", api.GroupWrite, err))
		}
	}

	return os.Chmod(name, operatorMode)
}

func (o *operators) serve() {
	for {
		socket, err := o.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // runnerd may be out of descriptors
			o.supervisor.failures.Post("runnerd cannot accept a connection: "+err.Error(), "Raise LimitNOFILE= with `systemctl edit colloid-runnerd`.")
			time.Sleep(time.Second)
			continue
		}

		select {
		case o.slots <- struct{}{}:
			go func() { defer func() { <-o.slots }(); o.connection(socket) }()
		default:
			socket.Close() // the CLI reports the closed connection
		}
	}
}

// connection serves one request. The last reply has either Done or Error set.
func (o *operators) connection(socket net.Conn) {
	conn, err := packet.Over(socket)
	if err != nil {
		return
	}
	defer conn.Close()

	var request operator.Request
	_ = socket.SetReadDeadline(time.Now().Add(operatorTimeout))
	file, err := conn.Receive(&request)
	if err != nil {
		return
	}
	if file != nil {
		defer file.Close()
	}

	// Read the request even if it is rejected: closing a socket with unread data discards the reply.
	who, err := o.admit(conn)
	if err != nil {
		_ = conn.Send(operator.Reply{Error: err.Error()}, nil)
		return
	}

	_ = socket.SetReadDeadline(time.Time{})
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	go func() { // cancel if the client disconnects
		var more operator.Request
		surplus, _ := conn.Receive(&more)
		if surplus != nil {
			surplus.Close()
		}
		cancel()
	}()

	send := func(r operator.Reply) { _ = conn.Send(r, nil) }
	err = o.carryOut(ctx, &request, file, send)
	o.note(who, &request, err)
	if err != nil {
		send(operator.Reply{Error: limitText(err.Error(), operatorErrorMax), Usage: errors.As(err, new(usageError)), Cause: image.CauseOf(err)})
		return
	}

	send(operator.Reply{Done: true})
}

const operatorErrorMax = 4096

// usageError marks an invalid request.
type usageError struct{ error }

func limitText(text string, limit int) string {
	if len(text) > limit {
		return text[:limit] + "..."
	}
	return text
}

// admit accepts root, runnerd's own user and the members of the operators' group.
func (o *operators) admit(conn *packet.Conn) (audit.Source, error) {
	c, err := conn.Credentials()
	if err != nil {
		return audit.Source{}, errors.New("cannot identify the client")
	}

	who := audit.Source{UID: c.UID, PID: c.PID}
	if c.UID == 0 || int(c.UID) == os.Geteuid() || c.InGroup(int(o.group)) {
		return who, nil
	}

	return who, fmt.Errorf("permission denied: run as root or join group %s", api.GroupWrite)
}

// note audits requests that modify state.
func (o *operators) note(who audit.Source, request *operator.Request, err error) {
	switch request.Operation {
	case operator.OperationList, operator.OperationResolve, operator.OperationCheck, operator.OperationMissing, operator.OperationProbe:
		return
	}

	decision := "done"
	if err != nil {
		decision = err.Error()
	}

	o.supervisor.audit.Record(who, "image "+request.Operation+" "+quoteKey(request.Reference), decision)
	o.supervisor.audit.Flush()
}

// carryOut performs a request, and sends its progress and results. file is the archive or module to load, or nil.
func (o *operators) carryOut(ctx context.Context, q *operator.Request, file *os.File, send func(operator.Reply)) error {
	if q.Version != operator.Version {
		return fmt.Errorf("the CLI uses protocol version %d and runnerd uses %d: install both from the same release",
			q.Version, operator.Version)
	}

	o.supervisor.do(o.supervisor.checkPolicy) // the operator may just have followed advice about the policy

	images := o.supervisor.images
	progress := throttle(func(p image.Progress) {
		send(operator.Reply{Progress: &operator.Progress{Text: p.String(), Bytes: p.Bytes, Total: p.Total}})
	})

	show := func(list []image.Image, err error) error {
		for i := range list {
			send(operator.Reply{Image: describeImage(&list[i])})
		}
		return err
	}

	switch q.Operation {
	case operator.OperationPull:
		return o.pull(ctx, q.Reference, progress, show)
	case operator.OperationLoad:
		if file == nil {
			return errors.New("the request has no file descriptor")
		}

		if !image.IsModule(file) { // a module does not need containers to be allowed
			if err := o.checkContainers(); err != nil {
				return err
			}
		}

		defer o.supervisor.copier.Wake() // a workload may name it already
		return show(images.Load(ctx, file, progress, q.Prefixes...))
	case operator.OperationMissing:
		send(operator.Reply{Missing: slices.DeleteFunc(q.Blobs, images.HasLoadedBlob)})
		return nil
	case operator.OperationList:
		return show(o.supervisor.cleaner.List(ctx))
	case operator.OperationPrune:
		return show(o.supervisor.cleaner.Prune(ctx))
	case operator.OperationRemove:
		return o.remove(ctx, q.Reference)
	case operator.OperationFiles:
		return o.hashFiles(ctx, q, progress, send)
	case operator.OperationCheck:
		return o.check(ctx, q, send)
	case operator.OperationProbe:
		return o.supervisor.probeNetwork(ctx)
	case operator.OperationResolve:
		// A URL names a module, to which the policy for images does not apply.
		if strings.Contains(q.Reference, "://") && !q.LoadedOnly {
			digest, err := images.ResolveModule(ctx, q.Reference)
			if err == nil {
				send(operator.Reply{Resolved: &operator.Resolved{Reference: q.Reference, Digest: digest.String()}})
			}
			return err
		}

		if err := o.checkImage(q.Reference); err != nil {
			return err
		}

		resolve := images.Resolve
		if q.LoadedOnly {
			resolve = images.ResolveLoaded
		} else if q.DigestOnly {
			resolve = images.ResolveDigest
		}

		r, err := resolve(ctx, q.Reference)
		if err == nil {
			send(operator.Reply{Resolved: describeResolved(r)})
		}

		return err
	}

	return fmt.Errorf("operation %.40q is unknown", q.Operation)
}

// hashFiles describes some directories of an image, which it pulls if necessary.
func (o *operators) hashFiles(ctx context.Context, q *operator.Request, progress func(image.Progress), send func(operator.Reply)) error {
	if len(q.Paths) > workload.VolumesMax {
		return fmt.Errorf("%d paths, expected at most %d", len(q.Paths), workload.VolumesMax)
	}

	return o.pull(ctx, q.Reference, progress, func(pulled []image.Image, err error) error {
		if err != nil {
			return err
		}

		hashes, err := o.supervisor.images.HashFiles(ctx, pulled[0].Digest, q.Paths)
		send(operator.Reply{Files: hashes})
		return err
	})
}

func describeResolved(r image.Resolved) *operator.Resolved {
	described := &operator.Resolved{
		Reference: r.Reference, Digest: r.Digest.String(), Architectures: r.Architectures, Loaded: r.Loaded, Volumes: r.Volumes,
	}
	if r.Failure != nil {
		described.Failure, described.Cause = limitText(r.Failure.Error(), operatorErrorMax), image.CauseOf(r.Failure)
	}
	return described
}

// check sends the reason why host policy would deny a spec, if it would.
func (o *operators) check(ctx context.Context, q *operator.Request, send func(operator.Reply)) error {
	spec, err := workload.Decode(q.Spec)
	if err == nil {
		spec, err = workload.Join(spec, q.Launch)
	}
	if err != nil {
		return err
	}

	var current *policy.Policy
	o.supervisor.do(func() { current = o.supervisor.policy })
	if current == nil {
		return errors.New("runnerd is stopping")
	}

	reply := operator.Reply{Paths: o.supervisor.checkHostPaths(ctx, &current.Containers, spec)}
	if _, err := current.Check(spec); err != nil {
		reply.Denial = err.Error()
	}
	for _, need := range current.Missing(spec) {
		reply.Lacks = append(reply.Lacks, need.Statement())
	}

	send(reply)
	return nil
}

// checkImage checks an image against host policy.
func (o *operators) checkImage(reference string) error {
	_, repository, err := image.Normalize(reference)
	if err != nil {
		return usageError{fmt.Errorf("invalid image reference %.200q: %w", reference, err)}
	}
	o.supervisor.do(func() { err = o.supervisor.policy.CheckImage(repository) })
	return err
}

// checkContainers rejects pulls and loads on a host that allows no containers. Resolving is still allowed, because
// other cells may run the image.
func (o *operators) checkContainers() (err error) {
	o.supervisor.do(func() { err = o.supervisor.policy.CheckContainers() })
	if err != nil {
		err = fmt.Errorf("%w: this host cannot use images", err)
	}
	return err
}

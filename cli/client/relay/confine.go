package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/trust"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// A relay that an SSH key runs for one operator serves only while the roster lists that operator. For a deploy key, it
// passes on only what this file and calls.go list, and only for the key's own workloads.

// errDenied refuses a request of a deploy key.
var errDenied = errors.New("a deploy key may only see and change its own projects")

// operator returns the roster's present entry for the server's key. Without a key, the user has all its own rights.
func (v *Server) operator() (trust.Operator, error) {
	if v.Operator.IsZero() {
		return trust.Operator{Role: trust.RoleAdmin}, nil
	}

	free, err := v.takeSlot("lookup-"+v.Operator.String(), lookupsPerKey)
	if err != nil {
		return trust.Operator{}, err
	}
	defer free()

	daemon, err := api.Dialer(v.dialAPI).Client()
	if err != nil {
		return trust.Operator{}, err
	}
	defer daemon.Close()

	var view trust.View
	if err := daemon.DoJSON(api.CodeTrust, []byte(trust.SubjectRoster), &view); err != nil {
		return trust.Operator{}, fmt.Errorf("read the roster: %w", err)
	}

	o, isListed := view.Operator(v.Operator)
	if !isListed {
		return o, errRemoved
	}
	return o, nil
}

var errRemoved = errors.New("the operator of this SSH key is not in the roster: ask an admin to run `colloid trust add`")

// rosterInterval is how long a login can outlast a change of its operator.
const rosterInterval = 2 * time.Second

// watchOperator calls stop when the server's operator is removed, or its entry differs from the one that a stream was
// opened with.
func (v *Server) watchOperator(ctx context.Context, opened trust.Operator, stop func()) {
	for !v.Operator.IsZero() {
		select {
		case <-ctx.Done():
			return
		case <-time.After(rosterInterval):
		}

		// Any failure counts, because a client could provoke one by using up the user's connections.
		current, err := v.operator()
		if err != nil || !reflect.DeepEqual(current, opened) {
			stop()
			return
		}
	}
}

// deployOperations are the requests to runnerd that building and applying a project needs.
var deployOperations = []string{
	operator.OperationCheck, operator.OperationFiles, operator.OperationLoad, operator.OperationMissing, operator.OperationResolve,
}

// deployStreams are the kinds of stream that a deploy key may open to its workloads. runnerd also checks the grant of an
// exec.
var deployStreams = []uint8{api.StreamLogs, api.StreamExec}

// serveConfined is like serveService for a deploy key.
func (v *Server) serveConfined(ctx context.Context, s *stream, q request, o trust.Operator) {
	free, err := v.takeStreamSlots()
	if err != nil {
		_ = writeMessage(s, reply{Error: err.Error()})
		return
	}
	defer free()

	if q.Service == serviceRunnerd && q.Runnerd != nil && slices.Contains(deployOperations, q.Runnerd.Operation) {
		q.Runnerd.Prefixes = o.Prefixes
		narrowed := *v
		narrowed.Runnerd = v.runnerdFor(o)
		narrowed.serveRunnerd(ctx, s, q)
		return
	}
	if q.Service != serviceAPI {
		_ = writeMessage(s, reply{Error: errDenied.Error()})
		return
	}

	socket, err := v.dialAPI()
	if err != nil {
		_ = writeMessage(s, reply{Error: err.Error()})
		return
	}
	defer socket.Close()

	daemon, _ := api.Dialer(func() (net.Conn, error) { return socket, nil }).Client() // this dialer cannot fail
	c := &confined{Operator: o, daemon: daemon}
	if writeMessage(s, reply{}) == nil {
		c.serve(s, socket)
	}
}

// runnerdFor returns a Server.Runnerd whose replies have no name or digest of another project's pushed image. Such an image
// often holds source code or secrets, and whoever knows its digest can run it.
func (v *Server) runnerdFor(o trust.Operator) func(context.Context, operator.Request, *os.File, func(operator.Reply)) error {
	return func(ctx context.Context, q operator.Request, file *os.File, each func(operator.Reply)) error {
		var refusal error
		err := v.Runnerd(ctx, q, file, func(r operator.Reply) {
			if i := r.Resolved; i != nil && i.Loaded && !ownsImage(o, i.Reference) && !slices.Contains(q.Blobs, i.Digest) {
				refusal = fmt.Errorf("a deploy key can look up only the pushed images whose names begin with localhost/%s: "+
					"push this image, or name it by its digest", strings.Join(o.Prefixes, " or localhost/"))
				if i.Failure != "" { // the registry would have said the same without that image
					refusal = &operator.RefusedError{Text: i.Failure, Cause: i.Cause}
				}
				return
			}

			// Another project may have pushed the same image.
			if i := r.Image; i != nil {
				i.Instances = 0
				i.References = keep(i.References, func(name string) bool { return ownsImage(o, name) || !strings.HasPrefix(name, "localhost/") })
			}

			// These would show which files exist outside the paths of the key's own projects.
			if spec, err := workload.Decode(q.Spec); err != nil || !o.Owns(spec.Project) || len(r.Lacks) > 0 {
				r.Paths = nil
			}
			each(r)
		})
		return cmp.Or(refusal, err)
	}
}

// ownsImage reports whether only this operator, and admins, can push an image under a fully qualified name.
func ownsImage(o trust.Operator, reference string) bool {
	rest, isLocal := strings.CutPrefix(reference, "localhost/")
	name := rest[:strings.IndexAny(rest+"/", "/:@")]
	return isLocal && o.Covers(name+"-")
}

// confined is a deploy key's connection to meshd.
type confined struct {
	trust.Operator
	daemon *api.Client
	// originals names the volumes of the projects that the operator may copy, as of the first stream.
	originals []string
}

// serve answers calls until the client disconnects or opens a stream.
func (c *confined) serve(client, socket net.Conn) {
	for {
		code, payload, err := api.ReadFrame(client, api.EnvironmentRequestMax, nil)
		if err != nil {
			return
		}
		if api.Code(code) == api.CodeStreamOpen {
			c.serveStreams(client, socket, payload)
			return
		}

		frames := encodeReply(c.call(api.Code(code), payload))
		if _, err := client.Write(frames); err != nil || frames == nil {
			return
		}
	}
}

// encodeReply reverses api.Client.Do. It returns nil if the daemon has not answered.
func encodeReply(payload []byte, err error) []byte {
	refusal, isRefusal := errors.AsType[*api.ReplyError](err)
	conflict, isConflict := errors.AsType[*api.ConflictError](err)
	switch {
	case err == nil:
		return api.AppendReply(nil, payload)
	case errors.Is(err, errDenied):
		return api.AppendError(nil, api.ErrorInvalid, err.Error())
	case isRefusal:
		return api.AppendError(nil, refusal.Errno, refusal.Text)
	case isConflict:
		entries, _ := encodeShown(&conflict.Entries) // it was decoded from JSON
		return api.AppendFrame(nil, byte(api.Conflict), entries)
	case errors.Is(err, api.ErrNotFound):
		return api.AppendFrame(nil, byte(api.NotFound), nil)
	}
	return nil
}

// serveStreams passes on the frames of streams, beginning with a request to open one. Any other frame, or a stream that
// is not allowed, closes the connection.
func (c *confined) serveStreams(client, socket net.Conn, payload []byte) {
	// The connection takes no more calls once it carries streams. After a failure, the streams that need this are denied.
	if len(c.Copies) > 0 {
		if status, err := api.ReadStatus(c.daemon.DoJSON, 0); err == nil {
			c.originals = c.originalsIn(status)
		}
	}

	code := byte(api.CodeStreamOpen)
	if !c.allowsFrame(api.Code(code), payload) {
		_, _ = client.Write(encodeReply(nil, errDenied))
		return
	}

	_ = socket.SetDeadline(time.Time{}) // an earlier call has set one
	go func() {
		_, _ = io.Copy(client, socket)
		client.Close()
	}()

	for c.allowsFrame(api.Code(code), payload) {
		err := api.WriteFrame(socket, code, payload)
		if err == nil {
			code, payload, err = api.ReadFrame(client, api.RequestMax, nil)
		}
		if err != nil {
			return
		}
	}
}

func (c *confined) allowsFrame(code api.Code, payload []byte) bool {
	if code != api.CodeStreamOpen {
		return code == api.CodeStreamData || code == api.CodeStreamClose
	}

	open, err := api.ParseStreamOpen(payload)
	if err == nil && open.Kind == api.StreamVolume {
		return c.allowsVolumeStream(open.Name)
	}
	return err == nil && slices.Contains(deployStreams, open.Kind) && c.hasWorkload(open.Name)
}

// allowsVolumeStream accepts only the names that make volumed confine a stream to the volumes in them.
func (c *confined) allowsVolumeStream(name string) bool {
	switch prefix, volume, source := api.SplitVolumeStream(name); prefix {
	case api.VolumeStreamList:
		return c.hasVolume(volume) // the earlier states of an original may have data that was removed on purpose
	case api.VolumeStreamCopy:
		return c.mayCopy(volume)
	case api.VolumeStreamOwn:
		return c.hasVolume(volume) && (source == "" || c.mayCopy(source))
	}
	return false
}

// hasVolume leaves out the slot, or the project db would own db-0, the volume of any workload of that name.
func (c *confined) hasVolume(name string) bool {
	group, _ := workload.SplitVolumeGroup(name)
	return workload.ValidVolumeGroup(name) && c.Covers(group)
}

// mayCopy reports whether the operator may read the present data of a volume.
func (c *confined) mayCopy(volume string) bool {
	return c.hasVolume(volume) || slices.Contains(c.originals, volume)
}

// originalsIn returns the volumes that only projects use which the operator may copy. A name would not tell: shop-db may
// belong to the project shop, or be that of a project shop-db.
func (c *confined) originalsIn(status *api.Status) (names []string) {
	isShared := map[string]bool{} // by group
	for _, w := range status.Workloads {
		_, name, _ := workload.SplitKey(w.Key)
		isShared[w.VolumeGroup] = isShared[w.VolumeGroup] || !c.MayCopy(cmp.Or(w.Project, name))
	}

	for _, v := range status.Volumes {
		group, _ := workload.SplitVolumeGroup(v.Name)
		if shared, isUsed := isShared[group]; isUsed && !shared {
			names = append(names, v.Name)
		}
	}
	return names
}

package instances

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"colloid.net/ipc/attach/tree"
)

// FileAccess calls copyIn with the name of a container that has a file of the named replica. If that is not the replica's own
// container, owner is the key of the replica's workload.
type FileAccess func(ctx context.Context, a *client.App, name, file string, copyIn func(replica, owner string) error) error

// remoteFile is the side of a copy that is in the cluster.
type remoteFile struct {
	name, path string
	reach      FileAccess
}

// CopyCommand returns `colloid cp`.
func CopyCommand(a *client.App, reach FileAccess) *cobra.Command {
	var index indexFlag
	var archive bool
	command := &cobra.Command{
		Use:   "cp SOURCE TARGET",
		Short: "Copy files to or from a service",
		Long: `Either SOURCE or TARGET is SERVICE:PATH or WORKLOAD/INDEX:PATH, and the other is a local path.
PATH is absolute in a container and
relative to the scratch directory for a host process. Directories are copied recursively. If TARGET is a
directory, SOURCE is copied into it. SOURCE/. copies only the contents of SOURCE.
A copy into a service goes to all of its containers. Existing files are replaced; a device or pipe is written to.

The volumes of a service can be reached even if it is stopped or keeps crashing. Its other files need a running container.

In a container, root reads and writes the files. A new file there gets the numeric owner of its original if the
container has that ID, and a replaced file keeps its owner.
With --archive all copies keep their numeric owner and group, which usually needs root on the receiving side.

If something cannot be copied, the command copies the rest and exits with status 1. Inside a directory, it cannot
copy sockets, pipes, devices, hard links, or links that point outside the directory. The status is also 1 if
--archive cannot set an owner. ACLs, extended attributes and the setuid and setgid bits of files are never copied,
because they could grant privileges on the other side. Holes in files are filled with zeros.

SOURCE and TARGET may be symbolic links. Host policy must allow access, as for "colloid exec".`,
		Example:     "  colloid cp web/0:/etc/nginx nginx-of-web\n  colloid cp fix.conf web/0:/etc/nginx/conf.d",
		Args:        cobra.ExactArgs(2),
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			name, inside, fromInstance := instancePath(arguments[0])
			other, path, intoInstance := instancePath(arguments[1])
			owners := tree.ReceiverOwns
			if archive {
				owners = tree.KeepOwners
			}

			switch {
			case fromInstance == intoInstance:
				return exit.Errorf(exit.Usage, "one argument must be WORKLOAD/INDEX:PATH and the other a local path (use ./NAME if "+
					"it contains a colon)")
			case slices.Contains(arguments, "-"):
				return exit.Errorf(exit.Usage, "cp does not stream tar archives\n  Use `colloid volumes export` or `colloid volumes import`.")
			case fromInstance:
				source, err := a.Unalias(index.of(name), client.ContainerFirst)
				if err != nil {
					return err
				}
				return copyFrom(command.Context(), a, remoteFile{source, inside, reach}, arguments[1], owners)
			}

			targets, err := copyTargets(a, index.of(other))
			for _, target := range targets {
				if err := copyInto(command.Context(), a, arguments[0], remoteFile{target, path, reach}, owners); err != nil {
					return err
				}
			}
			return err
		},
	}

	command.Flags().BoolVarP(&archive, "archive", "a", false, "keep the owner and group of each file")
	command.Flags().BoolP("follow-link", "L", false, "follow a symbolic link in SOURCE, which is the default")
	index.register(command.Flags())
	return a.InProject(command)
}

// copyTargets returns the replicas that get a copy. As in Docker Compose, a service's name means all of its containers.
func copyTargets(a *client.App, name string) (targets []string, err error) {
	name, err = a.Unalias(name, client.ContainerFirst)
	if err != nil {
		return nil, err
	}

	targets = []string{name}
	if strings.ContainsAny(name, "/@") {
		return targets, nil
	}

	err = a.With(func(s *client.Session) error {
		if s.Qualify(name) == name {
			return nil
		}

		key, err := s.FullKey(name)
		if err != nil {
			return err
		}
		status, err := s.Status()
		if err != nil {
			return err
		}

		var replicas []string
		for _, r := range client.Replicas(status, key) {
			replicas = append(replicas, r.Reference())
		}
		replicas = slices.Compact(replicas)
		if len(replicas) > 1 {
			targets = replicas
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return targets, nil
}

// instancePath splits WORKLOAD/INDEX:PATH. Text that starts with "/" or "." is always a local path.
func instancePath(text string) (replica, path string, ok bool) {
	hasDriveLetter := filepath.VolumeName(text) != ""
	if strings.HasPrefix(text, "/") || strings.HasPrefix(text, ".") || hasDriveLetter {
		return "", "", false
	}
	replica, path, ok = strings.Cut(text, ":")
	return replica, path, ok && replica != "" && path != ""
}

// meansContents reports whether a source stands for the entries of a directory, and not for the directory itself.
func meansContents(source string) bool { return path.Base(filepath.ToSlash(source)) == "." }

func (r remoteFile) copy(ctx context.Context, a *client.App, request *attach.Request, prepare func(*execution)) error {
	return r.reach(ctx, a, r.name, r.path, func(replica, owner string) error {
		request.Key = owner
		return copyRun(ctx, a, replica, request, prepare)
	})
}

// copyRun opens a copy stream and waits for the copy to finish.
func copyRun(ctx context.Context, a *client.App, name string, request *attach.Request, prepare func(*execution)) error {
	return a.With(func(s *client.Session) error {
		target, status, err := client.FindReplica(a, s, name)
		if err != nil {
			return err
		}

		sendEdits(ctx, s, target.Key)
		streams, stream, err := openReplica(s, api.StreamCopy, target, status, request)
		if err != nil {
			return err
		}
		defer streams.Close()

		s.Close()
		x := &execution{app: a, stream: stream, frames: attach.NewWriter(stream), name: target.Name(), request: request}
		x.name = cmp.Or(client.NameOf(request.Key), x.name)
		said := &remarks{}
		x.errors = said
		prepare(x)
		err = x.run(ctx)
		var f *exit.Error
		if errors.As(err, &f) && len(f.Lines) == 0 { // the remote process printed the cause
			return exit.Errorf(exit.Failed, "%s: %s", x.name, said)
		}

		if err == nil && len(said.text) > 0 { // the list of what was skipped
			return exit.Errorf(exit.Failed, "%s: the copy is incomplete: %s", x.name, said)
		}

		return err
	})
}

// remarks collects the start of the remote process's error output as one line.
type remarks struct{ text []byte }

const remarksMax = 1000

func (r *remarks) Write(p []byte) (int, error) {
	r.text = append(r.text, p[:min(len(p), remarksMax-len(r.text))]...)
	return len(p), nil
}

func (r *remarks) String() string {
	return output.Printable(strings.ReplaceAll(strings.TrimSpace(string(r.text)), "\n", "; "))
}

// rootOf opens the parent directory of a local path.
func rootOf(path string) (*os.Root, string, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, "", err
	}
	if path == "/" {
		root, err := os.OpenRoot("/")
		return root, ".", err
	}

	root, err := os.OpenRoot(filepath.Dir(path))
	return root, filepath.Base(path), err
}

// copyTarget is the local destination of a copy: a name under a directory, or an open file.
type copyTarget struct {
	root *os.Root
	name string
	file *os.File // a pipe or a device
}

func (t *copyTarget) close() {
	if t.root != nil {
		t.root.Close()
	}
	if t.file != nil {
		t.file.Close()
	}
}

func (t *copyTarget) receive(from io.Reader, source string, owners tree.Owners) (tree.Result, error) {
	if t.file != nil {
		return tree.ReceiveInto(from, t.file)
	}
	if meansContents(source) && t.name == "." {
		return tree.ReceiveContents(from, t.root, owners)
	}

	top := path.Base(path.Clean(source))
	if top == "." || top == "/" {
		top = "root"
	}
	return tree.ReceiveNamed(from, t.root, t.name, top, owners)
}

// openTarget opens a local destination. The kernel follows any symlinks, so that fs.protected_symlinks applies to links
// that other users plant in shared directories.
func openTarget(local string) (*copyTarget, error) {
	info, err := os.Lstat(local)
	if errors.Is(err, fs.ErrNotExist) && strings.HasSuffix(local, "/") {
		return nil, errors.New("no such directory")
	}
	if errors.Is(err, fs.ErrNotExist) {
		root, name, err := rootOf(local)
		return &copyTarget{root: root, name: name}, err
	}

	if err == nil && info.Mode()&fs.ModeSymlink != 0 {
		info, err = os.Stat(local)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, errors.New("is a dangling symbolic link: remove the link or create its target")
		}
	}

	if err != nil {
		return nil, err
	}
	if number, own := ownDescriptor(local); own && !info.IsDir() {
		file, err := duplicate(number, local)
		return &copyTarget{file: file}, err
	}

	open := func(flags int) (*os.File, error) { return os.OpenFile(local, flags|syscall.O_NOCTTY, 0) }
	switch mode := info.Mode(); {
	case mode.IsDir():
		root, err := os.OpenRoot(local)
		return &copyTarget{root: root, name: "."}, err
	case mode&fs.ModeNamedPipe != 0:
		file, err := tree.OpenPipe(open)
		return &copyTarget{file: file}, err
	case mode&fs.ModeDevice != 0:
		file, err := open(os.O_WRONLY)
		return &copyTarget{file: file}, err
	case !mode.IsRegular():
		return nil, errors.New("is not a file, directory, pipe or device")
	}

	resolved, err := resolveLinks(local)
	if err != nil {
		return nil, err
	}

	root, name, err := rootOf(resolved)
	return &copyTarget{root: root, name: name}, err
}

// ownDescriptor recognizes paths of open descriptors, such as /dev/stdout. Other processes may be writing to the same
// file, so it must not be replaced.
func ownDescriptor(local string) (number int, own bool) {
	for name, number := range map[string]int{"/dev/stdin": 0, "/dev/stdout": 1, "/dev/stderr": 2} {
		if local == name {
			return number, true
		}
	}

	for _, directory := range []string{"/dev/fd/", "/proc/self/fd/"} {
		if text, found := strings.CutPrefix(local, directory); found {
			number, err := strconv.ParseUint(text, 10, 31)
			return int(number), err == nil
		}
	}

	return 0, false
}

func copyFrom(ctx context.Context, a *client.App, from remoteFile, local string, owners tree.Owners) error {
	to, err := openTarget(local)
	if err != nil {
		return exit.Errorf(exit.Usage, "%s: %s", output.Printable(local), output.Printable(output.WithoutPath(err)))
	}
	defer to.close()

	read, write := io.Pipe()
	received := make(chan error, 1)
	var result tree.Result

	go func() {
		var err error
		result, err = to.receive(read, from.path, owners)
		if err != nil {
			read.CloseWithError(err)
		} else { // archive padding
			_, _ = io.Copy(io.Discard, read)
		}
		received <- err
	}()

	err = from.copy(ctx, a, &attach.Request{Path: from.path}, func(x *execution) { x.output = write })
	write.CloseWithError(cmpOr(err, io.EOF))
	receiveErr := <-received
	switch {
	case err != nil && receiveErr == nil && result.Lost() != "":
		return exit.Errorf(exit.Failed, "%w; %s", err, result.Lost())
	case err != nil && !errors.Is(err, receiveErr):
		return err
	case receiveErr != nil:
		return exit.Errorf(exit.Failed, "%s: %s", local, withoutName(receiveErr, filepath.Base(local)))
	case result.Lost() != "":
		return exit.Errorf(exit.Failed, "the copy is incomplete: %s", result.Lost())
	}

	return nil
}

func cmpOr(err, otherwise error) error {
	if err != nil {
		return err
	}
	return otherwise
}

func copyInto(ctx context.Context, a *client.App, local string, to remoteFile, owners tree.Owners) error {
	base := filepath.Base(local)
	if absolute, err := filepath.Abs(local); err == nil {
		base = filepath.Base(absolute)
	}
	if base == "/" {
		base = "root"
	}
	if info, err := os.Stat(local); err == nil && !info.Mode().IsRegular() && !info.IsDir() {
		return exit.Errorf(exit.Usage, "%s is a socket, a pipe or a device: only files and directories are copied", output.Printable(local))
	}

	resolved, err := filepath.EvalSymlinks(local) // copy the link's target
	if err != nil {
		return exit.Errorf(exit.Usage, "%s: %s", output.Printable(local), output.Printable(output.WithoutPath(err)))
	}

	root, source, err := rootOf(resolved)
	if err != nil {
		return exit.Errorf(exit.Usage, "%s: %s", output.Printable(local), output.Printable(output.WithoutPath(err)))
	}
	defer root.Close()

	if _, err := root.Stat(source); err != nil {
		return exit.Errorf(exit.Usage, "%s: %s", output.Printable(local), output.Printable(output.WithoutPath(err)))
	}

	request := &attach.Request{Path: to.path, Into: true}
	if meansContents(local) { // the directory takes the target's name, and is merged with it
		request.Path, base = path.Split(path.Clean(to.path))
		request.Path = cmp.Or(request.Path, ".")
	}
	if !filepath.IsLocal(base) || base == "." {
		return exit.Errorf(exit.Usage, "cannot merge a directory with %s\n  Copy its entries one by one.", to.path)
	}

	var left tree.LeftOut
	failed := make(chan error, 1)
	err = to.copy(ctx, a, request, func(x *execution) {
		x.input = func(frames *attach.Writer) error {
			n, err := tree.Send(&frameInput{frames}, root, source, base, owners)
			left = n
			if err != nil && !errors.Is(err, errStreamClosed) {
				failed <- exit.Errorf(exit.Failed, "%s: %s", local, withoutName(err, source))
				x.abandon()
			}
			return err
		}
	})

	select {
	case sendErr := <-failed:
		return sendErr
	default:
	}

	if text := left.String(); err == nil && text != "" {
		return exit.Errorf(exit.Failed, "the copy is incomplete: %s", text)
	}

	return err
}

// frameInput writes to the remote process's standard input.
type frameInput struct{ frames *attach.Writer }

func (f *frameInput) Write(p []byte) (int, error) {
	if f.frames.Write(attach.KindInput, p) != nil {
		return 0, errStreamClosed
	}
	return len(p), nil
}

// errStreamClosed means that a write failed. The goroutine that reads replies reports the cause.
var errStreamClosed = errors.New("stream closed")

// withoutName describes an error of package tree for a message that already starts with a name.
func withoutName(err error, name string) string {
	if entry, isAboutEntry := errors.AsType[*tree.EntryError](err); isAboutEntry && entry.Name == name {
		return entry.Err.Error()
	}
	return err.Error()
}

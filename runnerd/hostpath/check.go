package hostpath

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/hostaccess"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/operator"
)

const (
	// sampleMax is the number of files below a path whose owners Check looks at.
	sampleMax = 1000
	// sampleReserve is the time that a slow disk's sample leaves for the other paths.
	sampleReserve = time.Second
)

func problemf(kind operator.PathProblemKind, format string, arguments ...any) operator.PathProblem {
	return operator.PathProblem{Kind: kind, Text: fmt.Sprintf(format, arguments...)}
}

// Check returns the problem that a container would have with a path, or the zero value. It changes nothing. If the request
// has no grant, Check assumes the grant that `colloid apply` would advise.
func (f *Finder) Check(ctx context.Context, r Request) operator.PathProblem {
	var problem operator.PathProblem
	err := f.await(ctx, r.Path, func() error {
		problem = f.check(ctx, r)
		return nil
	})

	switch {
	case err == nil:
		return problem
	case r.Grant.Prefix == "":
		return problemf(operator.PathSensitive, "cannot check in time where %s leads", r.Path)
	}
	return problemf(operator.PathUnusable, "cannot check %s in time; a file system of the workload is slow or does not answer", r.Path)
}

func (f *Finder) check(ctx context.Context, r Request) operator.PathProblem {
	if r.Grant.Prefix == "" {
		r.Grant.Prefix = r.Path
		if danger := f.dangerOf(r.Path); danger != "" {
			return problemf(operator.PathSensitive, "%s", danger)
		}
	}

	source, err := f.resolve(r)
	if err != nil {
		return problemf(operator.PathUnusable, "%v", err)
	}

	_, err = stat(source)
	switch {
	case errors.Is(err, fs.ErrNotExist) && f.mayCreate(r):
		return problemf(operator.PathNew, "%s does not exist, so it will be created as an empty directory", r.Path)
	case err != nil:
		return problemf(operator.PathUnusable, "%v", f.explain(r, err))
	case r.Grant.Root || r.Share != "" || isRemote(source):
		return operator.PathProblem{}
	}
	return checkOwners(ctx, r, source)
}

// dangerOf returns the reason why an untrusted container should not get a path of this host, or "".
func (f *Finder) dangerOf(path string) string {
	resolved, err := safepath.ResolveRootLinks(path)
	if err != nil {
		return err.Error()
	}

	table, err := hostaccess.LocalMounts()
	if err != nil {
		return err.Error()
	}
	if err := f.admit(table, resolved); err != nil {
		return err.Error()
	}
	return table.PathDanger(path, resolved)
}

// checkOwners looks for files of the host's root, which no container can change.
func checkOwners(ctx context.Context, r Request, source string) operator.PathProblem {
	var owned, private string
	sample(ctx, source, func(path string, info unix.Stat_t) {
		if (info.Uid == 0 || info.Gid == 0) && owned == "" {
			owned = path
		}
		if info.Uid == 0 && info.Gid == 0 && info.Mode&unix.S_IROTH == 0 {
			private = path
		}
	})

	// Whoever can change root's programs or settings can become root, and only the operator knows what root uses. So the
	// remedy is not a command to copy.
	const lastResort = "If that path has nothing but the project's data, you can instead change its owner with chown on the host."
	switch {
	case r.ReadOnly && private != "":
		return problemf(operator.PathRoot, "containers cannot read %q, which is private to the host's root; "+
			"list %s under `replicate`. %s", private, r.Path, lastResort)
	case !r.ReadOnly && owned != "":
		return problemf(operator.PathRoot, "containers cannot change %q, which belongs to the host's root; "+
			"list %s under `replicate`, or mount it with `:ro`. %s", owned, r.Path, lastResort)
	}
	return operator.PathProblem{}
}

// sample visits a path and the files nearest to it on the same file system. It follows no link.
func sample(ctx context.Context, top string, visit func(path string, info unix.Stat_t)) {
	deadline, hasDeadline := ctx.Deadline()
	var device uint64

	queue := []string{top}
	for next := 0; next < len(queue); next++ {
		path := queue[next]
		info, err := stat(path)
		if next == 0 {
			device = info.Dev
		}
		if err != nil || info.Dev != device || filepath.Base(path) == "lost+found" {
			continue
		}

		visit(path, info)
		if hasDeadline && time.Until(deadline) < sampleReserve {
			return
		}
		if info.Mode&unix.S_IFMT == unix.S_IFDIR && len(queue) < sampleMax {
			queue = append(queue, children(path, sampleMax-len(queue))...)
		}
	}
}

// children returns the paths of at most limit entries of a directory, or none if the directory cannot be read.
func children(path string, limit int) []string {
	directory, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil
	}
	defer directory.Close()

	names, _ := directory.Readdirnames(limit)
	for i, name := range names {
		names[i] = filepath.Join(path, name)
	}
	return names
}

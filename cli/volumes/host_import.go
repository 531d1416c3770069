package volumes

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/asroot"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/filetree"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/internal/trust"
)

// A path of a host fills a volume in the same way as a local directory, except that the CLI of that host sends the files.
// The operator's CLI starts it as root over SSH and signs for it. So the data stays among the hosts, and no daemon needs the
// right to read arbitrary paths.

// Import says where the volumes for paths of a host get their first data.
type Import struct {
	Host       string   // the host that has the paths, or ""
	StartEmpty bool     // the volume of a path that Host lacks may start empty
	Allowed    []string // the sensitive paths that the operator has confirmed
	IsHere     bool     // Host is the operator's own machine, which messages need not name
}

// The lines with which the CLI of a host addresses the operator's. All others are messages for the operator.
const (
	linePrefix  = "colloid-import: "
	lineMissing = linePrefix + "missing"
	lineFile    = linePrefix + "file"
	lineSign    = linePrefix + "sign"
	lineWalked  = linePrefix + "walked " // followed by a walkHash
	lineSize    = linePrefix + "size"    // followed by the fields of treeSize
)

// CheckImports returns the reasons why new volumes could not be filled from the paths of a host.
func (f *Filler) CheckImports(ctx context.Context, s *client.Session) (problems []string) {
	var undecided []string
	for _, fill := range f.Pending {
		if !fill.IsOnHost || !fill.IsNew || fill.MayExist {
			continue
		}

		if fill.Import.Host == "" && !fill.Import.StartEmpty {
			undecided = append(undecided, fill.Directory)
		} else if _, err := fill.findSource(ctx, s); err != nil {
			problems = append(problems, err.Error())
		}
	}

	if len(undecided) > 0 {
		problems = append(problems, "the new volumes for these paths need initial data: "+strings.Join(undecided, ", "),
			"  To copy existing data, stop the programs that write there, and deploy again with --import-from HOST.",
			"  If there is no data yet, deploy again with --start-empty.")
	}
	return slices.Compact(problems)
}

// findSource returns a session on the host that has the fill's path, or nil if the volume starts empty.
func (f *Fill) findSource(ctx context.Context, s *client.Session) (*client.Session, error) {
	if f.Import.Host != "" {
		host, err := sessionOn(s, f.Import.Host)
		if err != nil {
			return nil, err
		}

		found, err := f.typeOn(ctx, host)
		if err == nil && found == plan.SourceFile && !f.wasFile {
			return nil, fmt.Errorf("%s is a file, which it was not when the deploy began\n  Deploy again.", f.Directory)
		}
		if err != nil || found != plan.SourceUnseen {
			return host, err
		}
	}

	switch {
	case f.Import.Host == "" && !f.Import.StartEmpty:
		return nil, errors.New("the volume has no data yet\n  Add --import-from HOST or --start-empty.")
	case !f.Import.StartEmpty:
		return nil, fmt.Errorf("%s does not exist on %s\n"+
			"  Add --start-empty if the paths that this host lacks are new.", f.Directory, f.Import.Host)
	case f.IsFile && !f.IsWritten:
		return nil, fmt.Errorf("%s would stay an empty file, because no service writes to it\n"+
			"  Import it, or move it into the project.", f.Directory)
	}
	return nil, nil
}

// sessionOn returns a session on the named host. The caller must not close it.
func sessionOn(s *client.Session, name string) (*client.Session, error) {
	cell, err := s.ResolveCell(name)
	if err != nil {
		return nil, err
	}

	status, err := s.Status()
	if err != nil || cmp.Or(s.Cell(), status.Cell.ID) == cell {
		return s, err
	}

	for host := range s.Peers() {
		if host.Cell() == cell {
			return host, nil
		}
	}
	return nil, fmt.Errorf("cannot import from %s, because it is down or not in the current context\n  List the contexts and their hosts with `colloid context ls`.", name)
}

// TypeOnHost looks at the fill's path on the host from which it is imported. It reports no error, because only a new volume
// needs that path; see [Filler.CheckImports].
func (f *Fill) TypeOnHost(ctx context.Context, s *client.Session) plan.SourceType {
	if f.Import.Host == "" {
		return plan.SourceUnseen
	}

	host, err := sessionOn(s, f.Import.Host)
	if err != nil {
		return plan.SourceUnseen
	}

	found, err := f.typeOn(ctx, host)
	if err != nil {
		return plan.SourceUnseen
	}

	f.wasFile = found == plan.SourceFile
	return found
}

func (f *Fill) typeOn(ctx context.Context, host *client.Session) (plan.SourceType, error) {
	if _, isRemote := host.Destination(); !isRemote {
		return f.typeHere()
	}

	found := plan.SourceDirectory
	err := f.runOn(ctx, host, []string{"--check"}, func(line string) error {
		switch line {
		case lineMissing:
			found = plan.SourceUnseen
		case lineFile:
			found = plan.SourceFile
		}
		return nil
	})
	return found, err
}

// measureOnHost returns the size of the path, or zero if nothing would be copied.
func (f *Fill) measureOnHost(ctx context.Context, s *client.Session) (size treeSize, err error) {
	if f.Import.Host == "" {
		return size, nil
	}

	host, err := sessionOn(s, f.Import.Host)
	if err != nil {
		return size, err
	}
	if _, isRemote := host.Destination(); !isRemote {
		return f.measureHere(s.App.TalkOnce)
	}

	err = f.runOn(ctx, host, []string{"--measure"}, func(line string) error {
		_, err := fmt.Sscanf(line, lineSize+" %d %d %d", &size.files, &size.bytes, &size.changing)
		return err
	})
	return size, err
}

// measureHere also says what a copy would change.
func (f *Fill) measureHere(say func(format string, arguments ...any)) (treeSize, error) {
	data, err := f.openHere("")
	if errors.Is(err, fs.ErrNotExist) {
		return treeSize{}, nil
	}
	if err != nil {
		return treeSize{}, err
	}

	tree, err := measureData(data)
	if err != nil {
		return treeSize{}, fmt.Errorf("read %s for volume %s: %w", f.Directory, f.Volume, err)
	}
	return tree.review(say), nil
}

// typeHere looks for the path on this host, and returns an error if it may not be imported.
func (f *Fill) typeHere() (plan.SourceType, error) {
	data, err := f.openHere("")
	if errors.Is(err, fs.ErrNotExist) {
		return plan.SourceUnseen, nil
	}
	if err != nil {
		return plan.SourceUnseen, err
	}
	return plan.TypeOf(data.Info()), nil
}

// openHere opens the path on this host. state is the cell's state directory, or "" for the default.
func (f *Fill) openHere(state string) (*filetree.Data, error) {
	return filetree.OpenHostData(f.Directory, state, slices.Contains(f.Import.Allowed, f.Directory))
}

// runOn runs `colloid volumes fill` on a remote host, and passes it each line that is meant for this CLI.
func (f *Fill) runOn(ctx context.Context, host *client.Session, flags []string, each func(line string) error) error {
	if slices.Contains(f.Import.Allowed, f.Directory) {
		flags = append(flags, "--allow-path="+f.Directory)
	}

	group := cmp.Or(f.Group, "unplanned") // a look at the path comes before the plan, and needs no group
	destination, _ := host.Destination()
	words := append([]string{"colloid", "volumes", "fill", group, f.Volume, f.Directory}, flags...)
	process, err := host.App.Reach(destination).Start(asroot.OverSSH(words...)...)
	if err != nil {
		return err
	}
	defer process.Close()
	defer context.AfterFunc(ctx, func() { process.Close() })()

	name, prefix := f.Import.Host, f.Import.Host+": "
	if f.Import.IsHere {
		name, prefix = "this host", ""
	}

	lines := bufio.NewScanner(process)
	for lines.Scan() {
		if line := lines.Text(); !strings.HasPrefix(line, linePrefix) {
			host.App.TalkOnce("%s%s", prefix, output.Printable(line))
		} else if err := each(line); err != nil {
			return err
		}
	}
	if err := cmp.Or(ctx.Err(), lines.Err()); err != nil {
		return err
	}

	if err := process.Err(); err != nil {
		return fmt.Errorf("read %s as root on %s: %w", f.Directory, name, err)
	}
	return nil
}

// fillFromHost is like fill, for a path of a host.
func (c *Client) fillFromHost(f *Fill) error {
	host, err := f.findSource(c.ctx, c.session)
	if err != nil {
		return err
	}
	if host == nil && c.isEarly {
		return nil
	}
	if host == nil {
		return c.fillEmpty(f)
	}

	if _, isRemote := host.Destination(); isRemote {
		flags := []string{"--timeout=" + c.timeout.String()}
		if c.isEarly {
			flags = append(flags, "--early")
		}

		err = f.runOn(c.ctx, host, flags, func(line string) error {
			if walked, isResult := strings.CutPrefix(line, lineWalked); isResult {
				f.walked = walked
				return nil
			}

			_, err := signBriefly(c.session, trust.PrefixRestore+host.Cell())
			return err
		})
	} else {
		err = c.fillFromHere(f)
	}

	if err == nil && !c.isEarly && !f.Import.IsHere {
		c.app.Talk("imported %s from %s into volume %s; the original is unchanged, and no longer used", f.Directory, f.Import.Host, f.Volume)
	}
	return err
}

func (c *Client) fillFromHere(f *Fill) error {
	status, err := c.session.Status()
	if err != nil {
		return err
	}

	data, err := f.openHere(strings.TrimSuffix(status.Cell.StateDirectory, "/meshd"))
	if err != nil {
		return err
	}
	if err := c.await("its owner", func() (bool, error) { return c.Serving, nil }); err != nil {
		return err
	}

	// A count of the files would cost another walk, during which a moved project is down.
	if !c.isEarly {
		c.app.Talk("filling volume %s from %s", f.Volume, f.Directory)
	}
	return c.copyData(f, data, 0)
}

// fillEmpty creates a volume as an empty directory, or as an empty file to which every user of the container may write.
func (c *Client) fillEmpty(f *Fill) error {
	c.app.Talk("%s starts empty, in volume %s", f.Directory, f.Volume)

	p := newPass(c.ctx, f.Volume, false)
	_, err := c.sendPass(p, "", 0, func() ([]byte, error) { return nil, p.sendEmpty(f.IsFile) })
	return err
}

// CheckHere tells the operator's CLI, which has started this one on a host, whether the path is missing or a file.
func (f *Fill) CheckHere(a *client.App) error {
	found, err := f.typeHere()
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	switch found {
	case plan.SourceUnseen:
		a.Data(lineMissing)
	case plan.SourceFile:
		a.Data(lineFile)
	}
	return nil
}

// MeasureHere is like CheckHere, but tells the size of the path.
func (f *Fill) MeasureHere(a *client.App) error {
	size, err := f.measureHere(a.Data)
	if err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	a.Data("%s %d %d %d", lineSize, size.files, size.bytes, size.changing)
	return nil
}

// RunHere fills the volume from a path of this host, on behalf of the operator's CLI. With isEarly, it makes only an early pass.
func (f *Fill) RunHere(ctx context.Context, a *client.App, timeout time.Duration, isEarly bool) error {
	if _, err := f.typeHere(); err != nil {
		return exit.Errorf(exit.Failed, "%w", err)
	}

	// The input ends when the operator's CLI has gone.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, a.Input)
		cancel()
	}()

	// The operator sees standard error only after a failure.
	defer func(errors io.Writer) { a.Errors = errors }(a.Errors)
	a.Errors = a.Output

	return a.With(func(s *client.Session) error {
		c := &Client{ctx: ctx, app: a, session: s, timeout: timeout, isDelegate: true, isEarly: isEarly}
		c.Name = f.Group
		if err := c.fillFromHere(f); err != nil || isEarly {
			return err
		}

		a.Data("%s%s", lineWalked, f.walked)
		return nil
	})
}

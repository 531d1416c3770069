// Package engine is the CLI's one client of Docker. It finds Docker's own program and this host's engine, and describes what
// that engine has. It runs the program, and never speaks Docker's API.
package engine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/asroot"
	"colloid.net/internal/cmdline"
)

// Client runs Docker's own program for one engine of this host.
type Client struct {
	Address string

	getenv    func(string) string
	root      *asroot.Runner
	needsRoot bool // the operator may not use the socket
}

// answerTimeout is how long Docker may take to list its containers.
const answerTimeout = time.Minute

// New returns a client for the engine at an address. An engine on another machine has no data here, so the default engine takes the
// place of an address that is no socket.
func New(address string, getenv func(string) string, root *asroot.Runner) *Client {
	if !strings.HasPrefix(address, "unix://") {
		address = DefaultAddress
	}

	needsRoot := !root.IsRoot && isDenied(strings.TrimPrefix(address, "unix://"))
	return &Client{Address: address, getenv: getenv, root: root, needsRoot: needsRoot}
}

// Unprivileged returns a client that never asks for sudo. It suits a question that can do without an answer.
func Unprivileged(address string, getenv func(string) string) *Client {
	return New(address, getenv, &asroot.Runner{IsRoot: true})
}

// Ping returns an error unless the engine answers.
func (e *Client) Ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	_, err := e.Run(ctx, "ps", "--quiet")
	return err
}

// Advice returns a command of Docker's own program for the operator to run.
func (e *Client) Advice(arguments ...string) string {
	program, _ := Program("docker", e.getenv) // the engine has answered
	words := append([]string{program}, arguments...)
	if e.needsRoot {
		words = append([]string{"sudo"}, words...)
	}
	return cmdline.Format("%s", words)
}

// Run runs a command of Docker, and returns its output.
func (e *Client) Run(ctx context.Context, arguments ...string) ([]byte, error) {
	var output bytes.Buffer
	err := e.Pipe(ctx, nil, &output, arguments...)
	return output.Bytes(), err
}

// Pipe is like Run for a command with streams. input may be nil.
func (e *Client) Pipe(ctx context.Context, input io.Reader, output io.Writer, arguments ...string) error {
	// Linking docker to Colloid renames the program, so it is looked up each time.
	program, err := Program("docker", e.getenv)
	if err != nil {
		return fmt.Errorf("docker %s: %w", arguments[0], err)
	}

	// sudo drops the variables and the context that select an engine.
	words := []string{program}
	if e.needsRoot || e.Address != Address(e.getenv) {
		words = append(words, "--host", e.Address)
	}

	execute := asroot.Execute
	if e.needsRoot {
		execute = e.root.Run
	}
	err = execute(ctx, input, output, append(words, arguments...)...)
	if err != nil && ctx.Err() == nil {
		err = errors.New(strings.Join(strings.Fields(err.Error()), " "))
	}
	if err != nil {
		return fmt.Errorf("docker %s: %w", arguments[0], err)
	}
	return nil
}

// Query runs a command that prints JSON.
func (e *Client) Query(ctx context.Context, document any, arguments ...string) error {
	output, err := e.Run(ctx, arguments...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(output, document); err != nil {
		return fmt.Errorf("read the output of docker %s: %w", arguments[0], err)
	}
	return nil
}

// inspect describes some containers or volumes. It leaves out those that have been removed since they were listed, or are damaged.
func (e *Client) inspect(ctx context.Context, document any, kind string, names []string) error {
	if len(names) == 0 {
		return nil
	}

	output, failure := e.Run(ctx, append([]string{kind, "inspect"}, names...)...)
	if err := json.Unmarshal(output, document); err != nil {
		return cmp.Or(failure, fmt.Errorf("read the output of docker %s inspect: %w", kind, err))
	}
	return nil
}

// listContainers returns the containers with no more than their IDs, their names, their projects and whether they run.
func (e *Client) listContainers(ctx context.Context) (all []Container, err error) {
	const format = `{{.ID}}|{{.Names}}|{{.State}}|{{.Label "` + LabelProject + `"}}|{{.Label "` + LabelPlaceholder + `"}}`
	output, err := e.Run(ctx, "container", "ls", "--all", "--no-trunc", "--format", format)
	for line := range strings.Lines(string(output)) {
		fields := strings.Split(strings.TrimSpace(line), "|")
		if len(fields) < 5 { // a label has a line break
			continue
		}

		c := Container{ID: fields[0], Name: fields[1], IsDamaged: true}
		c.State.Running = slices.Contains([]string{"running", "paused", "restarting"}, fields[2])
		c.Config.Labels = map[string]string{LabelProject: fields[3], LabelPlaceholder: fields[4]}
		all = append(all, c)
	}
	return all, err
}

// Containers describes all containers, sorted by name. A power cut can leave one that Docker lists but cannot describe, and that
// must not keep every project on the host from being deployed.
func (e *Client) Containers(ctx context.Context) (all []Container, err error) {
	listed, err := e.listContainers(ctx)
	if err != nil {
		return nil, err
	}

	var ids []string
	for _, c := range listed {
		ids = append(ids, c.ID)
	}
	if err := e.inspect(ctx, &all, "container", ids); err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Name = strings.TrimPrefix(all[i].Name, "/")
	}

	if len(all) < len(listed) {
		listed, err = e.listContainers(ctx)
	}
	for _, c := range listed {
		isDescribed := slices.ContainsFunc(all, func(other Container) bool { return other.ID == c.ID })
		if !isDescribed && slices.Contains(ids, c.ID) {
			all = append(all, c)
		}
	}

	slices.SortFunc(all, func(a, b Container) int { return strings.Compare(a.Name, b.Name) })
	return all, err
}

// Inventory describes all containers and volumes.
func (e *Client) Inventory(ctx context.Context) (Inventory, error) {
	containers, err := e.Containers(ctx)
	if err != nil {
		return Inventory{}, err
	}

	names, err := e.Run(ctx, "volume", "ls", "--quiet")
	if err != nil {
		return Inventory{}, err
	}

	var described []Volume
	if err := e.inspect(ctx, &described, "volume", strings.Fields(string(names))); err != nil {
		return Inventory{}, err
	}

	// A volume without a description has no path, so a project that needs it is refused.
	volumes := map[string]Volume{}
	for name := range strings.FieldsSeq(string(names)) {
		volumes[name] = Volume{Name: name}
	}
	for _, v := range described {
		volumes[v.Name] = v
	}
	return Inventory{containers, volumes}, nil
}

// Info asks for the engine's settings.
func (e *Client) Info(ctx context.Context) (info Info, err error) {
	err = e.Query(ctx, &info, "info", "--format", "{{json .}}")
	return info, err
}

// Sync makes Docker's changes durable. Docker itself syncs neither the layers of a new image nor its directories.
func (e *Client) Sync(ctx context.Context) error {
	info, err := e.Info(ctx)
	if err == nil {
		_, err = e.root.Output(ctx, "sync", "--file-system", info.DockerRootDir)
	}
	return err
}

// Image describes the image with a name or an ID. It returns nil if Docker has none.
func (e *Client) Image(ctx context.Context, name string) (*Image, error) {
	var found []Image
	failure := e.Query(ctx, &found, "image", "inspect", "--", name)
	if len(found) > 0 {
		return &found[0], nil
	}

	// The exit status does not tell a missing image from a missing engine.
	if _, err := e.Run(ctx, "ps", "--quiet"); err != nil {
		return nil, failure
	}
	return nil, nil
}

// Images returns Docker's descriptions of the named images. It leaves out the images that Docker lacks.
func (e *Client) Images(ctx context.Context, names ...string) (found []Image, err error) {
	err = e.inspect(ctx, &found, "image", append([]string{"--"}, names...))
	return found, err
}

// String implements images.Store.
func (e *Client) String() string { return "docker" }

// Save writes the archive of an image.
func (e *Client) Save(ctx context.Context, image string, to io.Writer) error {
	return e.Pipe(ctx, nil, to, "save", "--", image)
}

// Digests returns the references of the form REPOSITORY@DIGEST that Docker has recorded for an image.
func (e *Client) Digests(ctx context.Context, image string) (digests []string, err error) {
	err = e.Query(ctx, &digests, "image", "inspect", "--format", "{{json .RepoDigests}}", "--", image)
	return digests, err
}

// Each runs a command for some containers, unless there are none.
func (e *Client) Each(ctx context.Context, ids []string, arguments ...string) error {
	if len(ids) == 0 {
		return nil
	}

	_, err := e.Run(ctx, slices.Concat(arguments, ids)...)
	return err
}

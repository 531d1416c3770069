package move

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/moved"
	"colloid.net/internal/cmdline"
)

// Labels of Docker's objects.
const (
	labelProject   = "com.docker.compose.project"
	labelService   = "com.docker.compose.service"
	labelNumber    = "com.docker.compose.container-number"
	labelOneOff    = "com.docker.compose.oneoff"
	labelDirectory = "com.docker.compose.project.working_dir"
	labelFiles     = "com.docker.compose.project.config_files"     // separated by commas
	labelEnvFiles  = "com.docker.compose.project.environment_file" // likewise

	// labelPlaceholder has the name of the moved project for which a container keeps a name.
	labelPlaceholder = "net.colloid.moved"
)

// container is a part of the output of `docker container inspect`.
type container struct {
	ID     string
	Name   string // without Docker's leading slash
	Image  string // the ID
	Config struct {
		Image  string // the name
		Labels map[string]string
		Env    []string
		Cmd    []string
	}
	State struct {
		Running    bool // also while it is paused or about to be restarted
		Restarting bool
		Health     struct{ Status string }
		Pid        int
		StartedAt  string
	}
	HostConfig struct {
		RestartPolicy restartPolicy
		NetworkMode   string
		PortBindings  map[string][]struct{ HostIP, HostPort string } // by PORT/PROTOCOL
		CapAdd        []string
		Devices       []struct{ PathOnHost string }
		Sysctls       map[string]string
	}
	Mounts          []mount
	NetworkSettings struct {
		Networks map[string]struct{ IPAddress, GlobalIPv6Address string }
	}

	isDamaged bool // see listContainers for the fields that are known
}

func (c container) service() string { return c.Config.Labels[labelService] }

func (c container) isOneOff() bool { return strings.EqualFold(c.Config.Labels[labelOneOff], "true") }

type restartPolicy struct {
	Name              string
	MaximumRetryCount int
}

func (p restartPolicy) restarts() bool { return p.Name != "" && p.Name != "no" }

// String returns the value of Docker's --restart.
func (p restartPolicy) String() string {
	if p.MaximumRetryCount > 0 {
		return fmt.Sprint(p.Name, ":", p.MaximumRetryCount)
	}
	return cmp.Or(p.Name, "no")
}

// mount is a volume, a bind mount or a tmpfs of a container.
type mount struct {
	Type        string
	Name        string // of a volume
	Source      string
	Destination string
	RW          bool
}

// dockerVolume is a part of the output of `docker volume inspect`.
type dockerVolume struct {
	Name, Driver, Mountpoint string
	Labels, Options          map[string]string
}

// path returns the directory that has the volume's files while no container runs, or "" if there is none.
func (v dockerVolume) path() string {
	options := strings.Split(v.Options["o"], ",")
	switch {
	case v.Driver != "local":
		return ""
	case v.Options["device"] == "":
		return v.Mountpoint
	case slices.Contains(options, "bind") || slices.Contains(options, "rbind"):
		return filepath.Clean(v.Options["device"])
	}
	return ""
}

// dockerImage is a part of the output of `docker image inspect`.
type dockerImage struct {
	ID, Architecture string
	Config           struct {
		Labels  map[string]string
		Volumes map[string]struct{}
		Env     []string
		Cmd     []string
	}
}

// inventory is all that Docker has, also for other projects.
type inventory struct {
	containers []container
	volumes    map[string]dockerVolume // by name
}

// engineInfo is a part of the output of `docker info`.
type engineInfo struct {
	DockerRootDir   string
	SecurityOptions []string
}

// remapsUsers reports whether the files of volumes have other owners than their containers see.
func (i engineInfo) remapsUsers() bool {
	return slices.Contains(i.SecurityOptions, "name=rootless") || slices.Contains(i.SecurityOptions, "name=userns")
}

// engine runs Docker's own program for this host's engine.
type engine struct {
	app      *client.App
	address  string
	needSudo bool // the operator may not use the socket
}

// answerTimeout is how long Docker may take to list its containers.
const answerTimeout = time.Minute

// connect returns this host's engine if that answers. An engine on another machine has no data here, even if it is selected.
func connect(ctx context.Context, a *client.App) (*engine, error) {
	e := &engine{app: a, address: moved.Engine(a.Variable)}
	if !strings.HasPrefix(e.address, "unix://") {
		e.address = moved.DefaultEngine
	}
	e.needSudo = !a.Root && isDenied(strings.TrimPrefix(e.address, "unix://"))

	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()

	_, err := e.run(ctx, "ps", "--quiet")
	return e, err
}

// findDataDirectory returns a directory in which a Docker engine keeps its data on this host, or "".
func findDataDirectory(a *client.App) string {
	var settings struct {
		DataRoot string `json:"data-root"`
	}
	if text, err := os.ReadFile("/etc/docker/daemon.json"); err == nil {
		_ = json.Unmarshal(text, &settings) // Docker does not start with such a file
	}

	candidates := []string{settings.DataRoot, "/var/lib/docker", "/var/snap/docker/common/var-lib-docker"}
	if home := a.Variable("HOME"); home != "" {
		candidates = append(candidates, filepath.Join(home, ".local/share/docker"))
	}
	for _, directory := range candidates {
		if _, err := os.Stat(directory); err == nil || errors.Is(err, fs.ErrPermission) {
			return directory
		}
	}
	return ""
}

// words returns the beginning of a command. It looks the program up each time, because linking docker to Colloid renames it.
func (e *engine) words() ([]string, error) {
	program, err := moved.Program("docker", e.app.Variable)
	words := []string{program}
	if e.needSudo {
		words = []string{"sudo", "-n", program}
	}

	// sudo drops the variables and the context that select an engine.
	if e.needSudo || e.address != moved.Engine(e.app.Variable) {
		words = append(words, "--host", e.address)
	}
	return words, err
}

// advice returns a command of Docker's own program for the operator to run.
func (e *engine) advice(arguments ...string) string {
	program, _ := moved.Program("docker", e.app.Variable) // the engine has answered
	words := append([]string{program}, arguments...)
	if e.needSudo {
		words = append([]string{"sudo"}, words...)
	}
	return cmdline.Format("%s", words)
}

// run runs a command of Docker, and returns its output.
func (e *engine) run(ctx context.Context, arguments ...string) ([]byte, error) {
	var output bytes.Buffer
	err := e.pipe(ctx, nil, &output, arguments...)
	return output.Bytes(), err
}

// pipe is like run for a command with streams. input may be nil.
func (e *engine) pipe(ctx context.Context, input io.Reader, output io.Writer, arguments ...string) error {
	words, err := e.words()
	if err == nil {
		err = execute(ctx, input, output, append(words, arguments...))
	}
	if err != nil {
		return fmt.Errorf("docker %s: %w", arguments[0], err)
	}
	return nil
}

// asRoot runs another program as root, and returns its output.
func asRoot(ctx context.Context, a *client.App, words ...string) (string, error) {
	name := words[0]
	if !a.Root {
		words = append([]string{"sudo", "-n"}, words...)
	}

	var output strings.Builder
	if err := execute(ctx, nil, &output, words); err != nil {
		return "", fmt.Errorf("run %s as root: %w", name, err)
	}
	return output.String(), nil
}

// execute runs a program. The error has what that program has printed on standard error.
func execute(ctx context.Context, input io.Reader, output io.Writer, words []string) error {
	var problems strings.Builder
	command := exec.CommandContext(ctx, words[0], words[1:]...)
	command.Stdin, command.Stdout, command.Stderr = input, output, &problems
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) } // sudo cannot pass SIGKILL on
	command.WaitDelay = 5 * time.Second
	detach(command)

	err := command.Run()
	if text := strings.Join(strings.Fields(problems.String()), " "); err != nil && text != "" && ctx.Err() == nil {
		return errors.New(text)
	}
	if err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return nil
}

// query runs a command that prints JSON.
func (e *engine) query(ctx context.Context, document any, arguments ...string) error {
	output, err := e.run(ctx, arguments...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(output, document); err != nil {
		return fmt.Errorf("read the output of docker %s: %w", arguments[0], err)
	}
	return nil
}

// inspect describes some containers or volumes. It leaves out those that have been removed since they were listed, or are damaged.
func (e *engine) inspect(ctx context.Context, document any, kind string, names []string) error {
	if len(names) == 0 {
		return nil
	}

	output, failure := e.run(ctx, append([]string{kind, "inspect"}, names...)...)
	if err := json.Unmarshal(output, document); err != nil {
		return cmp.Or(failure, fmt.Errorf("read the output of docker %s inspect: %w", kind, err))
	}
	return nil
}

// listContainers returns the containers with no more than their IDs, their names, their projects and whether they run.
func (e *engine) listContainers(ctx context.Context) (all []container, err error) {
	const format = `{{.ID}}|{{.Names}}|{{.State}}|{{.Label "` + labelProject + `"}}|{{.Label "` + labelPlaceholder + `"}}`
	output, err := e.run(ctx, "container", "ls", "--all", "--no-trunc", "--format", format)
	for line := range strings.Lines(string(output)) {
		fields := strings.Split(strings.TrimSpace(line), "|")
		if len(fields) < 5 { // a label has a line break
			continue
		}

		c := container{ID: fields[0], Name: fields[1], isDamaged: true}
		c.State.Running = slices.Contains([]string{"running", "paused", "restarting"}, fields[2])
		c.Config.Labels = map[string]string{labelProject: fields[3], labelPlaceholder: fields[4]}
		all = append(all, c)
	}
	return all, err
}

// containers describes all containers, sorted by name. A power cut can leave one that Docker lists but cannot describe, and that
// must not keep every project on the host from being deployed.
func (e *engine) containers(ctx context.Context) (all []container, err error) {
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
		isDescribed := slices.ContainsFunc(all, func(other container) bool { return other.ID == c.ID })
		if !isDescribed && slices.Contains(ids, c.ID) {
			all = append(all, c)
		}
	}

	slices.SortFunc(all, func(a, b container) int { return strings.Compare(a.Name, b.Name) })
	return all, err
}

func (e *engine) inventory(ctx context.Context) (inventory, error) {
	containers, err := e.containers(ctx)
	if err != nil {
		return inventory{}, err
	}

	names, err := e.run(ctx, "volume", "ls", "--quiet")
	if err != nil {
		return inventory{}, err
	}

	var described []dockerVolume
	if err := e.inspect(ctx, &described, "volume", strings.Fields(string(names))); err != nil {
		return inventory{}, err
	}

	// A volume without a description has no path, so a project that needs it is refused.
	volumes := map[string]dockerVolume{}
	for name := range strings.FieldsSeq(string(names)) {
		volumes[name] = dockerVolume{Name: name}
	}
	for _, v := range described {
		volumes[v.Name] = v
	}
	return inventory{containers, volumes}, nil
}

// info asks for the engine's settings.
func (e *engine) info(ctx context.Context) (info engineInfo, err error) {
	err = e.query(ctx, &info, "info", "--format", "{{json .}}")
	return info, err
}

// sync makes Docker's changes durable. Docker itself syncs neither the layers of a new image nor its directories.
func (e *engine) sync(ctx context.Context) error {
	info, err := e.info(ctx)
	if err == nil {
		_, err = asRoot(ctx, e.app, "sync", "--file-system", info.DockerRootDir)
	}
	return err
}

// image describes the image with a name or an ID. It returns nil if Docker has none.
func (e *engine) image(ctx context.Context, name string) (*dockerImage, error) {
	var found []dockerImage
	failure := e.query(ctx, &found, "image", "inspect", "--", name)
	if len(found) > 0 {
		return &found[0], nil
	}

	// The exit status does not tell a missing image from a missing engine.
	if _, err := e.run(ctx, "ps", "--quiet"); err != nil {
		return nil, failure
	}
	return nil, nil
}

// String, Save and Digests implement images.Store.
func (e *engine) String() string { return "docker" }

func (e *engine) Save(ctx context.Context, image, path string) error {
	file, err := os.Create(path) // one that Docker creates under sudo would belong to root
	if err != nil {
		return err
	}

	err = e.pipe(ctx, nil, file, "save", "--", image)
	return errors.Join(err, file.Close())
}

func (e *engine) Digests(ctx context.Context, image string) (digests []string, err error) {
	err = e.query(ctx, &digests, "image", "inspect", "--format", "{{json .RepoDigests}}", "--", image)
	return digests, err
}

// each runs a command for some containers, unless there are none.
func (e *engine) each(ctx context.Context, ids []string, arguments ...string) error {
	if len(ids) == 0 {
		return nil
	}

	_, err := e.run(ctx, slices.Concat(arguments, ids)...)
	return err
}

package link

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"colloid.net/cli/docker/commands"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/docker/templates"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// inspection answers `docker inspect` for some objects, of which at least one is a listed container.
type inspection struct {
	list   movedlist.List
	names  []string
	docker []string // the command line for Docker's own objects, without their names
	format string
}

func (r *router) inspect(arguments []string) []step {
	line, answer := r.parse("inspect", arguments)
	if answer != nil {
		return answer
	}

	kind := line.Value("type")
	if r.arguments[len(r.global)] == "container" {
		kind = "container"
	}

	mayBe := func(other string) bool { return kind == "" || kind == other }
	hasListed := false
	for _, name := range line.Args() {
		project, c := r.container(name)
		if c != nil && mayBe("container") {
			if refusal := refuseFlags(line, project, c); refusal != nil {
				return []step{refusal}
			}
			hasListed = true
		} else if owner := r.list.WithVolume(name); owner != nil && mayBe("volume") && r.live.WithDockerVolume(name) == nil {
			return []step{r.refuseVolume(owner, name)}
		}
	}

	if !hasListed {
		return r.unchanged()
	}
	return []step{inspection{r.list, line.Args(), slices.Concat(r.before(arguments), line.Repeat()), line.Value("format")}}
}

// run goes on after an object that it cannot describe, as Docker does.
func (i inspection) run(r *runner) error {
	containers, err := r.containers(i.list)
	if err != nil {
		return err
	}

	// Without a template, all objects form one array.
	isArray := i.format == "" || i.format == "json"
	objects := []json.RawMessage{}
	status := exit.OK
	for _, name := range i.names {
		text, err := i.describe(r, containers, name, isArray)
		status = cmp.Or(status, exit.Report(r.Errors, err))

		var found []json.RawMessage
		switch {
		case err != nil:
		case !isArray:
			fmt.Fprint(r.Output, text)
		case json.Unmarshal([]byte(text), &found) != nil:
			return exit.Errorf(exit.Failed, "cannot read Docker's description of %s", name)
		}
		objects = append(objects, found...)
	}

	if isArray {
		encoder := json.NewEncoder(r.Output)
		encoder.SetEscapeHTML(false)
		if i.format == "" {
			encoder.SetIndent("", "    ")
		}
		if err := encoder.Encode(objects); err != nil {
			return exit.Wrap("standard output", err)
		}
	}

	if status != exit.OK {
		return exit.Silent(status)
	}
	return nil
}

// describe returns what `docker inspect` prints for one object.
func (i inspection) describe(r *runner, containers []container, name string, isArray bool) (string, error) {
	project, listed := i.list.Container(name)
	if listed == nil {
		return r.askDocker(append(slices.Clone(i.docker), name)...)
	}

	at := slices.IndexFunc(containers, func(c container) bool { return c.Name == listed.Name })
	if at < 0 {
		return "", errNoContainer(only(project, listed))
	}

	format := i.format
	if isArray {
		format = "[{{json .}}]"
	}

	text, err := render(format, containers[at])
	if err != nil {
		return "", exit.Errorf(exit.Failed, "%s, which cannot describe it so: %v\n  The fields are %s. For more, use `%s`.",
			hasMoved(project, listed), err, commands.InspectFields, cmdline.Format("colloid get %s", workloadOf(project, listed)))
	}
	return text + "\n", nil
}

// render applies a format of `docker inspect` to a container.
func render(text string, c container) (string, error) {
	format, err := templates.Plain(text)
	if err != nil {
		return "", err
	}
	return format.Render(inspected{c})
}

// inspected is the document of `docker inspect`. Its fields are methods, so that a watchdog's question about the state reads no file
// and does not wait for Docker. A template that uses another field fails.
type inspected struct{ c container }

func (i inspected) Id() string               { return i.c.Name }
func (i inspected) ID() string               { return i.c.Name }
func (i inspected) Name() string             { return "/" + i.c.Name }
func (i inspected) Image() string            { return i.c.imageID() }
func (i inspected) RestartCount() int        { return i.c.Instance.Restarts }
func (i inspected) Config() inspectedConfig  { return inspectedConfig(i) }
func (i inspected) Mounts() ([]mount, error) { return i.c.Mounts() }

func (i inspected) MarshalJSON() ([]byte, error) {
	mounts, err := i.Mounts()
	if err != nil {
		return nil, err
	}

	// A script may take the first line that has "Name".
	return json.Marshal(struct {
		ID                      string `json:"Id"`
		State                   any
		Image, Name             string
		RestartCount            int
		HostConfig              any
		Mounts                  []mount
		Config, NetworkSettings any
	}{i.ID(), i.State(), i.Image(), i.Name(), i.RestartCount(), i.HostConfig(), mounts, i.Config(), i.NetworkSettings()})
}

// String keeps a template from printing the parts of the struct.
func (i inspected) String() string { return i.Name() }

type inspectedState struct {
	Status                            string
	Running, Paused, Restarting, Dead bool
	Pid, ExitCode                     int
	StartedAt                         string
	Health                            *struct{ Status string } `json:",omitempty"`
}

func (i inspected) State() inspectedState {
	c := i.c
	state := inspectedState{
		Status: c.State, Running: c.IsUp(), Paused: c.State == "paused", Restarting: c.State == "restarting", Dead: c.State == "dead",
		Pid: c.Instance.PID, ExitCode: c.exitCode(), StartedAt: c.Instance.Started.UTC().Format(time.RFC3339Nano),
	}
	if c.Health != "" {
		state.Health = &struct{ Status string }{c.Health}
	}
	return state
}

type inspectedConfig struct{ c container }

func (i inspectedConfig) Image() string                      { return i.c.imageName() }
func (i inspectedConfig) String() string                     { return i.Image() }
func (i inspectedConfig) Labels() (map[string]string, error) { return i.c.labels() }

func (i inspectedConfig) MarshalJSON() ([]byte, error) {
	labels, err := i.Labels()
	if err != nil {
		return nil, err
	}
	return json.Marshal(map[string]any{"Image": i.Image(), "Labels": labels})
}

type inspectedHostConfig struct {
	RestartPolicy struct {
		Name              string
		MaximumRetryCount int
	}
}

func (i inspected) HostConfig() (config inspectedHostConfig) {
	// A service that restarts stays stopped after a stop, also across a reboot.
	names := map[workload.RestartPolicy]string{
		workload.RestartAlways: "unless-stopped", workload.RestartOnFailure: "on-failure", workload.RestartNever: "no",
	}

	config.RestartPolicy.Name, config.RestartPolicy.MaximumRetryCount = names[i.c.Spec.Restart], int(i.c.Spec.RestartLimit)
	return config
}

type portBinding struct{ HostIp, HostPort string }

type inspectedNetwork struct{ Ports map[string][]portBinding }

func (i inspected) NetworkSettings() inspectedNetwork {
	ports := map[string][]portBinding{}
	for _, p := range i.c.Publishers {
		key := fmt.Sprint(p.TargetPort, "/", p.Protocol)
		ports[key] = append(ports[key], portBinding{p.URL, strconv.Itoa(int(p.PublishedPort))})
	}
	return inspectedNetwork{ports}
}

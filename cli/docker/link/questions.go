package link

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/docker/templates"
	"colloid.net/cli/exit"
	"colloid.net/internal/cmdline"
)

// The steps in this file answer the small questions about containers that the CLI has no command for. Each list has one project.

// portList answers `docker port` and `docker compose port`.
type portList struct {
	containers movedlist.List
	port       string // such as 80 or 53/udp, or "" for all
	isCompose  bool
}

func (s portList) run(r *runner) error {
	containers, err := r.existing(s.containers)
	if err != nil {
		return err
	}

	wanted := s.port
	if wanted != "" && !strings.Contains(wanted, "/") {
		wanted += "/tcp"
	}

	ports := inspected{containers[0]}.NetworkSettings().Ports
	if wanted != "" && ports[wanted] == nil {
		return exit.Errorf(exit.Failed, "%s has not published the port %.40s", containers[0].Name, wanted)
	}

	for _, port := range slices.Sorted(maps.Keys(ports)) {
		for i, binding := range ports[port] {
			address := binding.HostIp + ":" + binding.HostPort
			if strings.Contains(binding.HostIp, ":") {
				address = "[" + binding.HostIp + "]:" + binding.HostPort
			}

			switch {
			case wanted == "":
				fmt.Fprintln(r.Output, port, "->", address)
			case wanted == port && (i == 0 || !s.isCompose):
				fmt.Fprintln(r.Output, address)
			}
		}
	}
	return nil
}

// exitWait answers `docker wait` and `docker compose wait`.
type exitWait struct {
	containers movedlist.List
	isCompose  bool
	then       step // follows the wait, or is nil
}

func (s exitWait) run(r *runner) error {
	var last []container
	err := r.with(func(session *client.Session) error {
		return session.Await(r.ctx, func() (bool, error) {
			now, err := r.containersIn(session, s.containers)
			if err != nil || (len(now) == 0 && last == nil) {
				return true, cmp.Or(err, errNoContainer(s.containers))
			}

			// `down` leaves no container.
			for i := range last {
				last[i].State = "exited"
			}
			if len(now) > 0 {
				last = now
			}
			return !slices.ContainsFunc(last, func(c container) bool { return c.State != "exited" }), nil
		})
	})
	if err != nil {
		return err
	}

	if !s.isCompose {
		fmt.Fprintln(r.Output, last[0].exitCode())
		return nil
	}

	status := exit.OK
	for _, c := range last {
		fmt.Fprintf(r.Output, "container %q exited with status code %d\n", c.Name, c.exitCode())
		status = max(status, c.exitCode())
	}
	if s.then != nil {
		status = cmp.Or(exit.Report(r.Errors, s.then.run(r)), status)
	}

	if status != exit.OK {
		return exit.Silent(status)
	}
	return nil
}

// processList answers `docker top` and `docker compose top`. Like Docker, it selects lines from the output of the host's ps.
type processList struct {
	containers  movedlist.List
	psArguments []string
	isCompose   bool
}

func (s processList) run(r *runner) error {
	containers, err := r.containers(s.containers)
	if err != nil {
		return err
	}

	containers = slices.DeleteFunc(containers, func(c container) bool { return c.State != "running" })
	if len(containers) == 0 && !s.isCompose {
		return exit.Errorf(exit.Failed, "container %s is not running", s.containers[0].Containers[0].Name)
	}

	if len(s.psArguments) == 0 {
		s.psArguments = []string{"-ef"}
	}
	text, err := exec.CommandContext(r.ctx, "ps", s.psArguments...).Output()
	if err != nil {
		return exit.Errorf(exit.Failed, "run ps: %w", err)
	}

	head, rest, _ := strings.Cut(string(text), "\n")
	column := slices.Index(strings.Fields(head), "PID")
	if column < 0 {
		return exit.Errorf(exit.Failed, "the output of ps has no column PID")
	}

	for _, c := range containers {
		group := cgroupOf(fmt.Sprint(c.Instance.PID))
		if group == nil {
			return exit.Errorf(exit.Failed, "cannot see the processes of %s on this host\n  Use `%s`.", c.Name,
				cmdline.Format("colloid exec %s ps", workloadOf(c.project, c.listed)))
		}

		if s.isCompose {
			fmt.Fprintln(r.Output, c.Name)
		}
		fmt.Fprintln(r.Output, head)
		for line := range strings.Lines(rest) {
			if fields := strings.Fields(line); len(fields) > column && bytes.Equal(cgroupOf(fields[column]), group) {
				fmt.Fprint(r.Output, line)
			}
		}
	}
	return nil
}

// cgroupOf returns a text that all processes of a container share, or nil if there is no such process.
func cgroupOf(pid string) []byte {
	text, _ := os.ReadFile("/proc/" + pid + "/cgroup")
	return text
}

// imageList answers `docker compose images`.
type imageList struct {
	containers movedlist.List
	format     string
	isQuiet    bool
}

func (s imageList) run(r *runner) error {
	containers, err := r.containers(s.containers)
	if err != nil {
		return err
	}

	type image struct{ ID, ContainerName, Repository, Tag string }
	all := []image{}
	var ids, lines []string
	for _, c := range containers {
		name, _, _ := strings.Cut(normalized(c.imageName()), "@")
		i := image{ID: c.imageID(), ContainerName: c.Name, Repository: repositoryOf(name)}
		i.Tag = strings.TrimPrefix(strings.TrimPrefix(name, i.Repository), ":")

		id := strings.TrimPrefix(i.ID, "sha256:")
		all, lines = append(all, i), append(lines, fmt.Sprintf("%s\t%s\t%s\t%.12s", i.ContainerName, i.Repository, i.Tag, id))
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return r.printList(s.format, s.isQuiet, list{document: all, names: ids, head: "CONTAINER\tREPOSITORY\tTAG\tIMAGE ID", lines: lines})
}

// list is the answer of a command of Docker Compose in each of its forms.
type list struct {
	document any      // for --format json
	names    []string // for --quiet
	head     string
	lines    []string
}

func (r *runner) printList(format string, isQuiet bool, l list) error {
	var err error
	switch {
	case isQuiet:
		err = templates.Format{}.Print(r.Output, l.names)
	case format == "json":
		err = json.NewEncoder(r.Output).Encode(l.document)
	case format == "" || format == "table" || format == "pretty":
		err = templates.PrintTable(r.Output, l.head, l.lines)
	default:
		return exit.Errorf(exit.Usage, "--format is %.40q, expected table or json", format)
	}
	return exit.Wrap("standard output", err)
}

package move

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/cli/plan"
	"colloid.net/internal/safepath"
)

// Only a command on Docker's own host can move a project. Any other first deploy would start beside Docker's data, or in a network
// that merely has the name of Docker's, and would succeed.

// dockerQuery asks a host for the traces of a project in its Docker.
type dockerQuery struct {
	Project  string   `json:"project"`
	Volumes  []string `json:"volumes"`  // Docker's names for those that the project mounts
	HasData  bool     `json:"has_data"` // the writable mounts of the project's containers count as data
	Networks []string `json:"networks"` // the external ones
}

// dockerAnswer is empty for a host whose Docker cannot be asked.
type dockerAnswer struct {
	Data []string `json:"data,omitempty"` // volumes and paths
	// Members has the running containers of other projects, by network.
	Members map[string][]string `json:"members,omitempty"`
}

var askDockerStep = client.RootStep[dockerQuery, dockerAnswer]{Name: "ask-docker", Run: answerQuery}

// RootSteps are this package's steps for root.
var RootSteps = []client.RootHandler{askDockerStep, cronStep}

func answerQuery(ctx context.Context, a *client.App, q dockerQuery) (answer dockerAnswer, _ error) {
	docker, err := engine.New(engine.Address(a.Variable), a.Variable, a.AsRoot()).Inventory(ctx)
	if err != nil {
		return answer, nil
	}

	// The data that a move has left in Docker is out of date.
	moved, _ := movedlist.Read(a.Variable)
	return q.answer(docker, moved), nil
}

func (q dockerQuery) answer(docker engine.Inventory, moved movedlist.List) dockerAnswer {
	answer := dockerAnswer{Members: map[string][]string{}}
	addVolume := func(name string) {
		v, exists := docker.Volumes[name]
		if exists && moved.WithVolume(name) == nil && !isEmpty(v.Path()) {
			answer.Data = with(answer.Data, "the volume "+name)
		}
	}
	for _, name := range q.Volumes {
		addVolume(name)
	}

	for _, c := range docker.Containers {
		isOwn := partyOf(c) == party{q.Project, true}
		mayHaveData := isOwn && q.HasData && moved.Project(q.Project) == nil
		for _, m := range c.Mounts {
			switch {
			case !mayHaveData || !m.RW:
			case m.Type == "volume":
				addVolume(m.Name)
			case m.Type == "bind" && isDirectory(m.Source) && !isEmpty(m.Source):
				answer.Data = with(answer.Data, m.Source)
			}
		}

		for _, network := range q.Networks {
			if _, isMember := c.NetworkSettings.Networks[network]; isMember && c.State.Running && !isOwn {
				answer.Members[network] = append(answer.Members[network], c.Name)
			}
		}
	}
	return answer
}

// isEmpty reports false for a directory that cannot be read.
func isEmpty(path string) bool {
	directory, _, err := safepath.Follow(path)
	if err != nil {
		return false
	}
	defer directory.Close()

	names, err := directory.Names(1)
	return err == nil && len(names) == 0
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// queryOf returns the question for a request. With importsPaths, the operator has chosen the data for the project's paths.
func queryOf(r Request, importsPaths bool) dockerQuery {
	q := dockerQuery{Project: r.Project.Spelling}
	model := r.Project.Model()

	hasVolumes := slices.ContainsFunc(r.Workloads, func(d plan.Desired) bool { return len(d.Spec.Volumes) > 0 })
	if !r.LeavesDocker && hasVolumes {
		q.HasData = !importsPaths
		for _, v := range model.Volumes {
			q.Volumes = append(q.Volumes, v.Name)
		}
	}

	used := r.Project.DockerNetworks()
	for _, network := range model.Networks {
		isExternal := bool(network.External) && !engine.IsPredefined(network.Name)
		if r.MayMove && isExternal && slices.Contains(used, network.Name) {
			q.Networks = append(q.Networks, network.Name)
		}
	}

	slices.Sort(q.Volumes)
	slices.Sort(q.Networks)
	return q
}

// askTimeout is how long a first deploy waits for the Docker of the hosts.
const askTimeout = 20 * time.Second

// CheckFirstDeploy refuses to start a project beside Docker's data on another host, or apart from Docker's containers in one of
// its external networks. It follows a Find that has returned no move. A host whose Docker cannot be asked refuses nothing.
func CheckFirstDeploy(ctx context.Context, s *client.Session, r Request, importsPaths bool) (refusals []accept.Refusal) {
	q := queryOf(r, importsPaths)
	if !q.HasData && len(q.Volumes)+len(q.Networks) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	// Find has looked for the data on this host.
	here, _, _ := s.LocalCell() // it has also reported the error
	if here != "" && len(q.Networks) > 0 {
		answer, _ := answerQuery(ctx, s.App, dockerQuery{Project: q.Project, Networks: q.Networks})
		refusals = q.refusals("this host", answer)
	}

	hosts := slices.DeleteFunc(slices.AppendSeq([]*client.Session{s}, s.Peers()), func(host *client.Session) bool {
		return host.Cell() == "" || host.Cell() == here
	})

	found := make([][]accept.Refusal, len(hosts))
	var asking sync.WaitGroup
	for i, host := range hosts {
		asking.Go(func() {
			destination, _ := host.Destination()
			if answer, err := askDockerStep.CallOn(ctx, s.App, destination, q); err == nil {
				found[i] = q.refusals(destination.Host, answer)
			}
		})
	}

	asking.Wait()
	return append(refusals, slices.Concat(found...)...)
}

func (q dockerQuery) refusals(host string, answer dockerAnswer) (refusals []accept.Refusal) {
	if len(answer.Data) > 0 {
		refusals = append(refusals, accept.Refusal{
			Cause: fmt.Sprintf("Docker on %s has data of %s, in %.300s", host, q.Project, strings.Join(answer.Data, ", ")),
			Remedy: "To move the project with that data, run `colloid up` in its directory on that host, as the guide \"Move a project from Docker\" shows.\n" +
				"To start without that data, add --start-empty.",
		})
	}

	for _, network := range q.Networks {
		if names := answer.Members[network]; len(names) > 0 {
			refusals = append(refusals, accept.Refusal{
				Kind: accept.DockerNetwork, Object: network,
				Cause:  fmt.Sprintf("%s could not reach Docker's containers in the network %s on %s: %.300s", q.Project, network, host, strings.Join(names, ", ")),
				Remedy: "First move those containers, with `colloid up` in their project's directory on that host.",
			})
		}
	}
	return refusals
}

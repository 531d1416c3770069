package workloads

import (
	"context"
	"slices"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/docker/engine"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/trust"
)

// dockerTimeout bounds the questions to Docker that a deploy can do without.
const dockerTimeout = 20 * time.Second

// localDocker lifts the refusals of a deploy about which this host's Docker knows better. It asks Docker only once a refusal is due.
// Without an answer, the refusal stands. A nil localDocker lifts none.
type localDocker struct {
	app       *client.App
	inventory func() engine.Inventory
}

func newLocalDocker(a *client.App) *localDocker {
	ask := func() (inventory engine.Inventory) {
		_ = a.With(func(s *client.Session) error {
			host, _, err := s.LocalCell()
			if err != nil || host == "" {
				return err
			}

			// A deploy key's account must not be asked for sudo.
			registers, err := s.ReadAll()
			if err != nil {
				return err
			}

			docker := engine.Unprivileged(engine.Address(a.Variable), a.Variable)
			if registers.Operator().Role != trust.RoleDeploy {
				docker = engine.New(docker.Address, a.Variable, a.AsRoot())
			}

			ctx, cancel := context.WithTimeout(context.Background(), dockerTimeout)
			defer cancel()

			inventory, err = docker.Inventory(ctx)
			return err
		})
		return inventory
	}
	return &localDocker{a, sync.OnceValue(ask)}
}

// hasScalar reports whether Docker's container of a service has a value as YAML has altered it. A move builds nothing, so a build
// argument needs only the container.
func (d *localDocker) hasScalar(project *compose.Project, scalar compose.AlteredScalar) bool {
	return d != nil && slices.ContainsFunc(d.inventory().Containers, func(c engine.Container) bool {
		isService := c.Config.Labels[engine.LabelProject] == project.Spelling && c.Service() == project.ServiceOf(scalar.Workload)
		hasValue := scalar.Variable == "" || slices.Contains(c.Config.Env, scalar.Variable)
		return isService && !c.IsOneOff() && hasValue
	})
}

// hasEmptyVolume reports whether Docker has one of a project's volumes as `docker volume create` has left it. Its name is then no
// typing error, and no data is left behind. name is that in the cluster.
func (d *localDocker) hasEmptyVolume(project *compose.Project, name string) bool {
	if d == nil {
		return false
	}

	var volume engine.Volume
	for _, config := range project.Model().Volumes {
		if compose.NativeName(config.Name) == name {
			volume = d.inventory().Volumes[config.Name]
		}
	}

	isMounted := slices.ContainsFunc(d.inventory().Containers, func(c engine.Container) bool {
		return c.IsDamaged || slices.ContainsFunc(c.Mounts, func(m engine.Mount) bool { return m.Name == volume.Name })
	})
	if volume.Driver != "local" || len(volume.Options) > 0 || isMounted {
		return false
	}

	// A move leaves Docker's volume empty, although it has had data.
	if list, err := movedlist.Read(d.app.Variable); err != nil || list.WithVolume(volume.Name) != nil {
		return false
	}

	ctx, cancel := context.WithTimeout(context.Background(), dockerTimeout)
	defer cancel()

	entries, err := d.app.AsRoot().Output(ctx, "find", volume.Mountpoint+"/", "-mindepth", "1", "-print", "-quit")
	return err == nil && len(entries) == 0
}

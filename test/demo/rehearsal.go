package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
)

// rehearsal takes a user's own Compose project through a drain and a power cut.
type rehearsal struct {
	project *project
	cluster *cluster.Cluster
	shell   shell
	pages   *pages
}

// fault is a step of a rehearsal.
type fault struct {
	name  string // in the table
	title string // with a verb for the host's name
	play  func(context.Context, *cluster.Cell) error
}

// rehearse plays the rehearsal of Options.File on a new cluster.
func rehearse(ctx context.Context, options Options) error {
	p, err := openProject(options.File)
	if err != nil {
		return err
	}
	if err := checkContainers(); err != nil {
		return fmt.Errorf("cannot rehearse %s: %w", options.File, err)
	}

	fmt.Printf("Starting %s on this machine. They have no access to the Internet, and your files stay unchanged.\n",
		options.describeHosts())
	options.Cluster.PolicyLines += "port_min 1\n"
	c, err := startEdges(ctx, options.Cluster, options.Hosts)
	if err != nil {
		return err
	}

	r := &rehearsal{project: p, cluster: c, shell: shell{cluster: c, directory: p.directory}}
	err = r.deploy(ctx, options)
	if err == nil {
		err = r.play(ctx)
	}
	r.printOmissions()
	if err == nil {
		err = conclude(ctx, c, "the project came back on the other hosts after a drain and after a power cut.")
	}

	switch {
	case options.Keep && ctx.Err() == nil: // after a failure, the user will want to see the logs
		return errors.Join(err, r.keep(ctx))
	case err != nil:
		return errors.Join(err, c.Close())
	}
	return remove(c)
}

func (r *rehearsal) deploy(ctx context.Context, options Options) error {
	heading("1. Deploy " + options.File)
	images, hasBuilds := r.project.images()
	for i, image := range images {
		if err := r.provideImage(ctx, image, fmt.Sprint("localhost/rehearsal:", i+1)); err != nil {
			return err
		}
	}

	override := filepath.Join(r.cluster.Directory, "lab.yaml")
	if err := os.WriteFile(override, r.project.override(), 0o600); err != nil {
		return err
	}
	if err := cluster.WaitSyncCells(ctx, r.cluster.Cells); err != nil {
		return err
	}

	arguments := []string{"apply", "--wait"}
	for _, file := range append(r.project.files, override) {
		arguments = append(arguments, "-f", strings.TrimPrefix(file, r.project.directory+"/"))
	}
	if hasBuilds {
		arguments = append(arguments, "--build")
	}

	// The command's warnings and questions are for the user, and a build may take any time.
	prompt("colloid", arguments...)
	apply := r.cluster.Cells[0].CLI(ctx, arguments...)
	apply.Dir = r.project.directory
	apply.Stdin, apply.Stdout, apply.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := apply.Run(); err != nil {
		return fmt.Errorf("the project did not start: %w", err)
	}

	return nil
}

// provideImage gives the lab an image from its registry, under the name alias, or else from this machine's Docker, Podman or
// Buildah.
func (r *rehearsal) provideImage(ctx context.Context, image, alias string) error {
	narrate("Fetching %s", image)
	defer showClock()()

	archive := filepath.Join(r.cluster.Directory, "image.tar")
	defer os.Remove(archive)

	arguments := []string{"images", "push", image}
	fetchErr := fetchImage(ctx, image, alias, archive)
	if fetchErr == nil {
		arguments = []string{"images", "load", archive}
		r.project.renameImage(image, alias)
	}

	if output, err := r.cluster.Cells[0].CLI(ctx, arguments...).CombinedOutput(); err != nil {
		return fmt.Errorf("cannot get %s: %w", image, errors.Join(fetchErr, errors.New(strings.TrimSpace(string(output)))))
	}
	return nil
}

// fetchImage saves an image in the format of `docker save`, with the credentials of `docker login`.
func fetchImage(ctx context.Context, image, alias, path string) error {
	if strings.HasPrefix(image, "localhost/") {
		return errors.New("it belongs to no registry")
	}

	reference, err := name.ParseReference(image)
	if err != nil {
		return err
	}
	tag, err := name.NewTag(alias)
	if err != nil {
		return err
	}

	fetched, err := remote.Image(reference, remote.WithContext(ctx), remote.WithAuthFromKeychain(authn.DefaultKeychain),
		remote.WithPlatform(v1.Platform{OS: "linux", Architecture: runtime.GOARCH}))
	if err != nil {
		return err
	}

	return tarball.WriteToFile(path, tag, fetched)
}

// play runs the faults on the deployed project, and prints the table.
func (r *rehearsal) play(ctx context.Context) error {
	status, err := r.settle(ctx, nil)
	if err != nil {
		return err
	}

	r.pages = findPages(ctx, r.cluster, status)
	if len(r.pages.urls) > 0 {
		narrate("During each step, a visitor loads a page every %d ms: %s", visitInterval.Milliseconds(), strings.Join(r.pages.urls, ", "))
	}

	var table []measurement
	for i, f := range []fault{{"Drain", "Drain %s", r.drain}, {"Power cut", "Cut the power of %s", r.cutPower}} {
		m, err := r.measure(ctx, i+2, f)
		if err != nil {
			r.shell.diagnose(ctx)
			return err
		}
		table = append(table, m)
	}

	if len(r.pages.urls) == 0 {
		r.project.omissions = append(r.project.omissions, "Visitors, because no route or published port answers HTTP")
		return nil
	}

	heading("What the visitor saw")
	if err := printTable(os.Stdout, table); err != nil {
		return err
	}

	switch hasFailures := slices.ContainsFunc(table, func(m measurement) bool { return m.pages.failed > 0 }); {
	case hasFailures && r.pages.hasRoutes:
		return errors.New("the project has recovered, but some pages failed; give slow services a healthcheck")
	case hasFailures:
		narrate("Clients of a published port fail while its service moves. To make them wait, give the service a route:")
		narrate(`x-colloid: {ingress: "HOST port=PORT"}`)
	}
	return nil
}

// measure lets a fault strike the project's busiest host while the visitor is active.
func (r *rehearsal) measure(ctx context.Context, number int, f fault) (measurement, error) {
	m := measurement{step: f.name}
	status, err := r.settle(ctx, nil)
	if err != nil {
		return m, err
	}

	victim := slices.MaxFunc(r.cluster.Cells, func(a, b *cluster.Cell) int { return weightOf(status, a) - weightOf(status, b) })
	r.pages.avoided.Store(victim)
	heading(fmt.Sprintf("%d. "+f.title, number, victim.Name))
	if len(r.pages.urls) == 0 {
		return m, f.play(ctx, victim)
	}

	v := startVisitor(ctx, r.pages, withoutOrders)
	defer v.stop()

	if err := f.play(ctx, victim); err != nil {
		return m, err
	}

	m.tally = v.nextPeriod(withoutOrders)
	return m, nil
}

// weightOf counts the ready instances on a host. One with a volume outweighs those without.
func weightOf(status *api.Status, cell *cluster.Cell) (weight int) {
	const volumeWeight = 1000
	for _, w := range status.Workloads {
		for _, i := range w.Instances {
			switch {
			case i.State != api.InstanceReady || !isCell(status, i.Cell, cell):
			case w.VolumeGroup != "":
				weight += volumeWeight
			default:
				weight++
			}
		}
	}
	return weight
}

// isCell reports whether an ID is that of cell, which may be nil.
func isCell(status *api.Status, id string, cell *cluster.Cell) bool {
	return cell != nil && slices.ContainsFunc(status.Cells, func(c api.CellInfo) bool { return c.ID == id && c.Hostname == cell.Name })
}

func (r *rehearsal) drain(ctx context.Context, victim *cluster.Cell) error {
	began := time.Now()
	if err := r.shell.colloid(ctx, 0, "cells", "drain", victim.Name); err != nil {
		return err
	}
	if err := r.awaitRecovery(ctx, victim, began); err != nil {
		return err
	}

	return r.shell.colloid(ctx, 0, "cells", "uncordon", victim.Name)
}

func (r *rehearsal) cutPower(ctx context.Context, victim *cluster.Cell) error {
	prompt("colloid-lab", "kill", victim.Name)
	began := time.Now()
	if err := victim.PowerOff(); err != nil {
		return err
	}
	if err := r.awaitRecovery(ctx, victim, began); err != nil {
		return err
	}

	prompt("colloid-lab", "start", victim.Name)
	if err := victim.PowerOn(ctx); err != nil {
		return err
	}
	if err := victim.WaitActive(ctx, failoverLimit); err != nil {
		return err
	}

	_, err := r.settle(ctx, nil)
	return err
}

func (r *rehearsal) awaitRecovery(ctx context.Context, victim *cluster.Cell, began time.Time) error {
	if _, err := r.settle(ctx, victim); err != nil {
		return err
	}
	if err := cluster.WaitFor(ctx, failoverLimit, "the pages to answer", r.pages.loadAll); err != nil {
		return err
	}

	narrate("After %.1f s, all services are ready on the other hosts.", time.Since(began).Seconds())
	return nil
}

// settle waits until each service is ready on another host than absent. If that is nil, the volumes need all their replicas.
func (r *rehearsal) settle(ctx context.Context, absent *cluster.Cell) (status *api.Status, err error) {
	defer showClock()()

	witness := r.cluster.Cells[slices.IndexFunc(r.cluster.Cells, func(c *cluster.Cell) bool { return c != absent })]
	err = cluster.WaitFor(ctx, commandLimit, "the project to be ready", func(ctx context.Context) (err error) {
		status, err = witness.Status(ctx)
		if err != nil {
			return err
		}
		return checkSettled(status, absent)
	})
	return status, err
}

func checkSettled(status *api.Status, absent *cluster.Cell) error {
	for _, w := range status.Workloads {
		kind, name, _ := strings.Cut(w.Key, ".")
		shouldRun := kind != "job" && w.Replicas > 0 && w.State != api.WorkloadEnded
		serves := func(i api.InstanceInfo) bool { return i.State == api.InstanceReady && !isCell(status, i.Cell, absent) }
		if shouldRun && !slices.ContainsFunc(w.Instances, serves) {
			return fmt.Errorf("%s has no ready instance; its state is %s", name, w.State)
		}
	}

	for _, v := range status.Volumes {
		if absent == nil && v.Serving && v.State != api.VolumeOK {
			return fmt.Errorf("the volume %s is %s", v.Name, v.State)
		}
	}

	return nil
}

func (r *rehearsal) printOmissions() {
	heading("Not rehearsed")
	narrate("* Writes. The visitor only reads, and does not check the project's data.")
	narrate("* Connections to the Internet, and the speed and size of your hosts.")
	for _, line := range r.project.omissions {
		narrate("* %s.", line)
	}
}

// keep explains how to use the cluster, and makes the project's first page reachable from this machine.
func (r *rehearsal) keep(ctx context.Context) error {
	if r.pages == nil || len(r.pages.urls) == 0 {
		explainKept(ctx, r.cluster, "none")
		return nil
	}

	page, err := url.Parse(r.pages.urls[0])
	if err != nil {
		return err
	}

	usualPorts := map[string]string{"http": "80", "https": "443"}
	port, err := r.cluster.Forward(cmp.Or(page.Port(), usualPorts[page.Scheme]))
	if err != nil {
		return err
	}

	page.Host = fmt.Sprint(page.Hostname(), ":", port)
	explainKept(ctx, r.cluster, page.String()+"  (that name must lead to 127.0.0.1, as with a line in /etc/hosts)")
	return nil
}

package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

// edgePolicy is what `colloid init` writes on each host.
const edgePolicy = "listen http :80\nlisten https :443\n"

// databaseVolume is the volume group of the service db.
const databaseVolume = "bakery-data-0"

// exitReleaseFailed is the exit status of `colloid up --wait` for a release that has failed.
const exitReleaseFailed = 3

// story takes examples/bakery through its steps.
type story struct {
	cluster  *cluster.Cluster
	shell    shell
	bakery   bakery
	visitor  *visitor
	registry *registry
	images   []image // the bakery's versions
}

// step is an event in the story that the visitor lives through.
type step struct {
	name         string // in the table
	title        string
	play         func(context.Context) error
	placesOrders bool
	losesOrders  bool // on purpose
}

func (s *story) steps() []step {
	// A rollback discards the writes since the release that it undoes, so the visitor orders nothing in that time.
	return []step{
		{name: "Update", title: "Update the shop to version 2", play: s.update, placesOrders: true},
		{name: "Power cut", title: "Cut the power of the database's host", play: s.cutPower, placesOrders: true},
		{name: "Rehearsal", title: "Try version 3, whose migration destroys the orders, on a copy", play: s.rehearseUpdate, placesOrders: true},
		{name: "Bad migration", title: "Deploy version 3 all the same", play: s.breakData, losesOrders: true},
		{name: "Rollback", title: "Roll back the code and the data", play: s.rollBack},
	}
}

// startEdges starts a cluster in which each host is an edge. Two hosts get a witness.
func startEdges(ctx context.Context, options cluster.Options, hosts int) (*cluster.Cluster, error) {
	policies := map[string]string{"edged": edgePolicy}
	maps.Copy(policies, options.HelperPolicies)
	options.HelperPolicies = policies
	options.Cells = hosts

	c, err := cluster.Start(ctx, options)
	if err != nil || hosts != 2 {
		return c, err
	}

	witness, err := c.StartWitness(ctx)
	if err == nil {
		err = witness.Configure()
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// runStory plays the story on a new cluster.
func runStory(ctx context.Context, options Options) error {
	fmt.Printf("Starting %s on this machine, with Colloid's default settings. The demo takes about two minutes.\n", options.describeHosts())

	images := new(registry)
	defer images.close()
	options.Cluster.Prepare = images.start

	c, err := startEdges(ctx, options.Cluster, options.Hosts)
	if err != nil {
		return err
	}

	s := &story{cluster: c, registry: images, shell: shell{cluster: c, directory: filepath.Join(c.Directory, "bakery")}}
	if err := s.deploy(ctx, options.Cluster.Binaries); err != nil {
		s.shell.diagnose(ctx)
		return errors.Join(fmt.Errorf("start the bakery: %w", err), c.Close())
	}
	if err := s.play(ctx); err != nil {
		s.shell.diagnose(ctx)
		return errors.Join(err, c.Close())
	}
	if !options.Keep {
		return remove(c)
	}

	port, err := c.Forward("443")
	if err != nil {
		return errors.Join(err, c.Close())
	}

	explainKept(ctx, c, fmt.Sprintf("%s:%d/  (your browser will warn of the cluster's own CA)", bakeryURL, port))
	return nil
}

func (s *story) deploy(ctx context.Context, binaries string) error {
	if err := s.copyProject(); err != nil {
		return err
	}
	if err := s.loadImages(ctx, binaries); err != nil {
		return err
	}
	if err := cluster.WaitSyncCells(ctx, s.cluster.Cells); err != nil {
		return err
	}

	heading("1. Deploy examples/bakery/compose.yaml: a web shop with PostgreSQL, behind HTTPS")
	return s.shell.colloid(ctx, 0, "up", "--wait")
}

// copyProject gives the unchanged Compose file a directory with its variables.
func (s *story) copyProject() error {
	root, err := testenv.ModuleRoot()
	if err != nil {
		return err
	}

	file, err := os.ReadFile(filepath.Join(root, "examples", "bakery", "compose.yaml"))
	if err != nil {
		return err
	}
	if err := os.Mkdir(s.shell.directory, 0o700); err != nil {
		return err
	}

	variables := fmt.Appendf(nil, "DB_PASSWORD=%s\nPOSTGRES_IMAGE=%s\nREGISTRY=%s\nVERSION=%s\n", rand.Text(), postgresImageName, s.registry.host, bakeryTag)
	return errors.Join(
		os.WriteFile(filepath.Join(s.shell.directory, "compose.yaml"), file, 0o600),
		os.WriteFile(filepath.Join(s.shell.directory, ".env"), variables, 0o600),
	)
}

// loadImages publishes the bakery's first version. It sends the database's image to one cell, from which the others fetch it.
func (s *story) loadImages(ctx context.Context, binaries string) (err error) {
	s.images, err = bakeryImages(filepath.Join(binaries, "bakery"))
	if err != nil {
		return err
	}
	if err := s.registry.publish(ctx, s.images[0]); err != nil {
		return err
	}

	database, err := postgresImage()
	if err != nil {
		return err
	}

	archive := filepath.Join(s.cluster.Directory, "image.tar")
	defer os.Remove(archive)
	if err := database.write(archive); err != nil {
		return err
	}

	_, err = s.cluster.Cells[0].Command(ctx, "images", "load", archive)
	return err
}

// play runs the steps on the deployed bakery, and prints the table.
func (s *story) play(ctx context.Context) (err error) {
	s.bakery.powerCuts = new(atomic.Int32)
	s.bakery.browser, err = newBrowser(ctx, s.cluster)
	if err != nil {
		return err
	}

	narrate("From now on, a visitor loads the page and orders a croissant every %d ms.", visitInterval.Milliseconds())
	s.visitor = startVisitor(ctx, s.bakery, withOrders)
	defer s.visitor.stop()

	var table []measurement
	steps := s.steps()
	for i, step := range steps {
		heading(fmt.Sprintf("%d. %s", i+2, step.title))
		if err := step.play(ctx); err != nil {
			return err
		}

		nextPlacesOrders := i+1 < len(steps) && steps[i+1].placesOrders
		m, err := s.measure(ctx, step.name, nextPlacesOrders)
		if err != nil {
			return err
		}

		narrate("The database has %d of the %d orders that the shop has confirmed.", m.confirmed-m.lost, m.confirmed)
		if err := step.judge(m); err != nil {
			return err
		}

		table = append(table, m)
	}

	if err := s.bakery.order(ctx, "Last visitor"); err != nil {
		return fmt.Errorf("order after the rollback: %w", err)
	}

	heading("What the visitor saw")
	if err := printTable(os.Stdout, table); err != nil {
		return err
	}
	return conclude(ctx, s.cluster, "the shop has every order that it has confirmed.")
}

// measure ends the visitor's period, and looks for all confirmed orders in the database.
func (s *story) measure(ctx context.Context, name string, nextPlacesOrders bool) (measurement, error) {
	m := measurement{step: name, tally: s.visitor.nextPeriod(nextPlacesOrders)}
	confirmed := s.visitor.confirmedOrders()
	m.confirmed = len(confirmed)

	err := cluster.WaitFor(ctx, failoverLimit, "the list of orders", func(ctx context.Context) (err error) {
		m.lost, err = s.bakery.countMissing(ctx, confirmed)
		return err
	})

	return m, err
}

// judge returns an error if a step has lost orders, has failed a page while the shop was open, or has proved nothing.
func (s step) judge(m measurement) error {
	switch {
	case s.placesOrders && m.orders.failed == m.orders.sent:
		return fmt.Errorf("the shop confirmed no order in the step %q", s.name)
	case s.losesOrders && m.lost == 0:
		return fmt.Errorf("the step %q deleted no order, so a rollback would prove nothing", s.name)
	case !s.losesOrders && m.lost > 0:
		return fmt.Errorf("%d of %d confirmed orders are missing after the step %q", m.lost, m.confirmed, s.name)
	case s.placesOrders && m.pages.failed > 0:
		return fmt.Errorf("%d of %d pages failed in the step %q; the first error was: %w", m.pages.failed, m.pages.sent, s.name, m.firstFailure)
	}

	return nil
}

func (s *story) update(ctx context.Context) error {
	if err := s.registry.publish(ctx, s.images[1]); err != nil {
		return err
	}
	if err := s.shell.colloid(ctx, 0, "up", "--pull", "always", "--wait"); err != nil {
		return err
	}
	return s.bakery.checkVersion(ctx, 2)
}

func (s *story) cutPower(ctx context.Context) error {
	victim, err := cluster.WaitVolume(ctx, s.cluster.Cells, databaseVolume, "ok")
	if err != nil {
		return err
	}

	prompt("colloid-lab", "kill", victim.Name)
	cut := time.Now()
	s.bakery.powerCuts.Add(1)
	if err := victim.PowerOff(); err != nil {
		return err
	}
	s.bakery.powerCuts.Add(1)

	if len(s.cluster.Cells) == 2 {
		narrate("The other host waits 10 s, in case that is only a hiccup. Then it asks the witness, and takes over.")
	} else {
		narrate("The other hosts wait 10 s, in case that is only a hiccup. Then they take over.")
	}
	if err := cluster.WaitFor(ctx, failoverLimit, "the shop to answer", s.bakery.read); err != nil {
		return err
	}

	outage := time.Since(cut)
	successor, err := cluster.WaitVolume(ctx, s.cluster.Running(), databaseVolume, "degraded")
	if err != nil {
		return err
	}

	narrate("After %.1f s the shop answers again, with its database on %s.", outage.Seconds(), successor.Name)
	prompt("colloid-lab", "start", victim.Name)
	if err := victim.PowerOn(ctx); err != nil {
		return err
	}
	if err := victim.WaitActive(ctx, failoverLimit); err != nil {
		return err
	}
	if _, err := cluster.WaitVolume(ctx, s.cluster.Cells, databaseVolume, "ok"); err != nil {
		return err
	}

	narrate("%s has caught up, so the data is on every host again.", victim.Name)
	return nil
}

func (s *story) rehearseUpdate(ctx context.Context) error {
	if err := s.registry.publish(ctx, s.images[2]); err != nil {
		return err
	}
	if err := awaitHealth(ctx, s.cluster); err != nil {
		return err
	}
	if err := s.shell.onHost().colloid(ctx, exitReleaseFailed, "update", "bakery"); err != nil {
		return err
	}
	return s.bakery.checkVersion(ctx, 2)
}

func (s *story) breakData(ctx context.Context) error {
	narrate("The visitor now only reads, because a rollback would discard newer orders.")
	return s.shell.colloid(ctx, exitReleaseFailed, "up", "--pull", "always", "--accept", "failed-image=migrate", "--accept", "failed-image=web", "--wait")
}

func (s *story) rollBack(ctx context.Context) error {
	if err := s.shell.colloid(ctx, 0, "rollback", "bakery", "--with-data", "--yes", "--wait"); err != nil {
		return err
	}
	return s.bakery.checkVersion(ctx, 2)
}

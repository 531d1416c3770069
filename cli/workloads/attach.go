package workloads

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/cli/live"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/workload"
)

// A directory that has filled a volume keeps that day's files unless it is live, and deleting the files of a live one deletes the
// data. Neither is a safe default, so the operator chooses.

// attachFlag is --attach, which has three states.
type attachFlag struct {
	flag  *pflag.Flag
	value bool
}

func (f *attachFlag) register(a *client.App, command *cobra.Command) {
	a.RegisterAccept(command, accept.StaleDirectory)
	command.Flags().BoolVar(&f.value, "attach", false, "on a host, mount the volumes on their directories, such as ./data; --attach=false leaves those as they are")
	f.flag = command.Flags().Lookup("attach")
}

func (f attachFlag) isSet() bool { return f.flag != nil && f.flag.Changed }

// check refuses an --attach that could have no effect. hasOwnData is set if a project's directories fill the volumes.
func (f attachFlag) check(s *client.Session, hasOwnData bool) error {
	switch {
	case f.value && !hasOwnData:
		return exit.Rejected("--attach needs a Compose project whose directories fill its volumes\n" +
			"  Leave out the flag, and run `colloid volumes attach` afterwards.")
	case f.value && !live.IsHost(s):
		return exit.Rejected("--attach needs a host of the cluster, with Colloid's package and systemd\n" +
			"  Leave out the flag, or run the command on the host that has the project's directory.")
	}
	return nil
}

// directoryChoice decides which directories one deploy makes live.
type directoryChoice struct {
	session *client.Session
	project *compose.Project
	flag    attachFlag
	imports volumes.Import
	job     *draft // nil unless the choice is about the volumes of a one-off job

	isMade  bool
	chosen  []live.Candidate // none has an obstacle
	tried   []string         // the volumes of those that attachFilled has handled
	failure error            // from attachFilled
}

// watchDirectories has a deployment make the choice once it has a plan, and before its first change.
func (f *applyFlags) watchDirectories(ctx context.Context, s *client.Session, d *deploy.Deployment, files fileFlags) (*directoryChoice, error) {
	choice := &directoryChoice{session: s, project: files.opened, flag: f.attach, imports: files.imports}
	getsOtherData := files.copiesProject || files.awaitImport
	hasOwnData := files.opened != nil && !files.selfContained && !getsOtherData

	if f.endsMove {
		return choice, nil
	}
	if err := f.attach.check(s, hasOwnData); err != nil {
		return nil, err
	}

	if hasOwnData && !f.DryRun {
		choice.watch(ctx, d)
	}
	return choice, nil
}

// watch adds the choice to the steps of a deployment. finish must follow.
func (d *directoryChoice) watch(ctx context.Context, deployment *deploy.Deployment) {
	if len(deployment.Sources) == 0 {
		return
	}

	deployment.Preview = func(c *deploy.Change) (bool, error) { return false, d.make(ctx, c) }
	deployment.AfterFills = func(filled []*volumes.Fill) { d.attachFilled(ctx, filled) }
}

func (d *directoryChoice) make(ctx context.Context, c *deploy.Change) error {
	if d.isMade { // the plan is made again after a concurrent change
		return nil
	}
	d.isMade = true

	// A one-off job leaves no service behind that a path would stand for.
	var refusals []accept.Refusal
	var err error
	if d.job == nil {
		refusals, err = live.CheckPlaces(d.session, c.Fills)
	}
	if err != nil {
		return err
	}

	if fills := d.undecided(ctx, c); len(refusals) == 0 && len(fills) > 0 && live.IsHost(d.session) {
		refusals, err = d.choose(ctx, d.candidates(c, fills))
	}
	if err != nil {
		return err
	}

	var messages []string
	for _, r := range d.session.App.Unaccepted(refusals) {
		messages = append(messages, r.String())
	}
	if len(messages) > 0 {
		return exit.Rejected(messages...)
	}
	return nil
}

// choose sets chosen. It returns the refusals that the choice leaves.
func (d *directoryChoice) choose(ctx context.Context, all []live.Candidate) (refusals []accept.Refusal, err error) {
	a := d.session.App
	if !d.flag.value {
		all = live.Unlisted(a, all)
	}

	possible := live.Possible(a, all)
	isDeclined := d.flag.isSet() || a.Accepted.Has(accept.StaleDirectory)
	lacksChoice := false

	switch {
	case d.flag.value:
	case isDeclined:
		return nil, nil
	case len(possible) == 0:
	case a.Dialect == client.DialectCompose: // Docker shares the directory, and its command has no such flag
	case !a.IsInteractive():
		lacksChoice = true
	case !askToAttach(a, possible): // the question has not named the others
		all = slices.DeleteFunc(all, func(c live.Candidate) bool {
			return slices.ContainsFunc(possible, func(named live.Candidate) bool { return named.Volume == c.Volume })
		})
	}

	all, err = live.Examine(ctx, d.session, d.project, all, live.AttachOptions{})
	for _, directory := range all {
		if directory.Obstacle != nil {
			refusals = append(refusals, directory.Refusal())
		} else {
			d.chosen = append(d.chosen, directory)
		}
	}

	if lacksChoice && len(d.chosen) > 0 {
		refusals = append(refusals, refuseScript(d.chosen))
	}
	return refusals, err
}

// undecided returns the fills that the choice is about, by volume: those of volumes without data, or with --attach all that are not live.
func (d *directoryChoice) undecided(ctx context.Context, c *deploy.Change) map[string]*plan.Fill {
	fills := map[string]*plan.Fill{}
	for _, fill := range c.Fills {
		// A volume that nothing has used stays new. Only the deploy that creates its service may refuse it.
		createsUser := slices.ContainsFunc(c.Steps, func(st *plan.Step) bool {
			return st.Result == plan.Created && slices.Contains(fill.Workloads, st.Key)
		})
		isDue := fill.IsUsed || (fillsLater(fill) && createsUser)

		isFirst := isDue && d.isFirstUse(ctx, c, fill) && d.isFilledHere(c, fill.Source)
		isLacking := d.flag.value && !d.isAttached(fill)
		if isFirst || isLacking {
			fills[fill.Source.Volume] = fill
		}
	}
	return fills
}

func (d *directoryChoice) isAttached(fill *plan.Fill) bool {
	return live.IsAttached(d.session.App, fill.Source.Directory, fill.Source.Volume)
}

// isFirstUse reports whether a command gives a volume its first service, or its first data.
func (d *directoryChoice) isFirstUse(ctx context.Context, c *deploy.Change, fill *plan.Fill) bool {
	isJob := d.job != nil
	switch {
	case fill.IsNew && !isJob:
		return true
	case d.isAttached(fill):
		return false
	case fill.IsNew: // a volume that only one-off jobs mount is new to each of them
		return plan.FindVolume(c.Status, fill.Group) == nil || volumes.IsAbsent(ctx, d.session, c.Status, fill)
	}
	return !isJob && volumes.IsUnfinished(ctx, d.session, c.Status, fill)
}

// fillsLater reports whether a new volume gets its files only from a later command, which may not attach its directory.
func fillsLater(fill *plan.Fill) bool { return fill.IsNew && fill.IsAwaited && !fill.IsUsed }

var errUnused = errors.New("this command starts no service that uses it, so its volume is not filled yet\n" +
	"  If you have added --no-start or a scale of 0, leave that out.")

// candidates returns the directories of some fills.
func (d *directoryChoice) candidates(c *deploy.Change, fills map[string]*plan.Fill) []live.Candidate {
	specs := plan.SpecsOf(c.Steps)
	if d.job != nil { // the project knows no directories under the job's name
		specs = map[string]*workload.Spec{d.job.basis: specs[d.job.Key]}
	}

	all := slices.DeleteFunc(live.Candidates(d.project, specs, nil), func(c live.Candidate) bool { return fills[c.Volume] == nil })
	for i, directory := range all {
		if directory.Obstacle == nil && fillsLater(fills[directory.Volume]) {
			all[i].Obstacle = errUnused
		}
	}
	return all
}

// isFilledHere reports false for an absolute path whose volume gets other files than those that this machine has there.
func (d *directoryChoice) isFilledHere(c *deploy.Change, fill workload.Fill) bool {
	if !fill.IsOnHost {
		return true
	}
	if d.imports.Host == "" {
		return d.imports.StartEmpty && live.IsEmpty(fill.Directory)
	}

	here, _, _ := d.session.LocalCell()                         // on an error, this is no host
	there, _ := client.FindCell(c.Status.Cells, d.imports.Host) // the import reports an unknown host
	return here != "" && there.ID == here
}

// attachable returns the volumes whose directories could still be made live, if a deploy has filled any volume.
func (d *directoryChoice) attachable(filled []*volumes.Fill) (names []string) {
	if len(filled) == 0 || d.project == nil {
		return nil
	}

	for _, c := range live.Attachable(d.session, d.project) {
		names = append(names, c.Volume)
	}
	return names
}

// refuseScript returns the refusal for a script that could attach some directories, and has not said whether it wants to.
func refuseScript(all []live.Candidate) accept.Refusal {
	return accept.Refusal{Kind: accept.StaleDirectory, Cause: "a script must choose whether this host shares " + namesOfDirectories(all) + " with the services\n" +
		"  With --attach, the directory has the current data, as under Docker. Deleting its files then deletes the data.\n" +
		"  With --attach=false, it keeps today's files, and a backup of that path gets no new data."}
}

func askToAttach(a *client.App, all []live.Candidate) bool {
	a.Talk("If you attach %s, this host shares the files with the services, as under Docker. Deleting the directory then deletes the data.\n"+
		"Otherwise it keeps today's files, and a backup of that path gets no new data.", namesOfDirectories(all))

	changes, _ := live.Describe(all)
	for _, line := range changes {
		a.Talk("Colloid would %s", line)
	}
	return a.Ask("Attach %s? [y/N]", namesOfDirectories(all)) == client.Yes
}

func namesOfDirectories(all []live.Candidate) string {
	var names []string
	for _, c := range all {
		names = append(names, c.Name)
	}
	return strings.Join(names, " and ")
}

// attachFilled attaches the chosen directories that have just filled their volumes. The operator may interrupt the wait for the
// services, and the next deploy then has no choice to make.
func (d *directoryChoice) attachFilled(ctx context.Context, filled []*volumes.Fill) {
	for _, fill := range filled {
		d.tried = append(d.tried, fill.Volume)
	}

	due := slices.DeleteFunc(slices.Clone(d.chosen), func(c live.Candidate) bool { return !d.hasTried(c) })
	d.failure = live.AttachAll(ctx, d.session, d.project, due, live.AttachOptions{})
}

func (d *directoryChoice) hasTried(c live.Candidate) bool { return slices.Contains(d.tried, c.Volume) }

// attachRest attaches the chosen directories that attachFilled has not handled, and returns the failures of both. It waits for
// their volumes if the workloads can be expected to create them.
func (d *directoryChoice) attachRest(ctx context.Context, expectsVolumes bool) error {
	rest := slices.DeleteFunc(slices.Clone(d.chosen), d.hasTried)
	if len(rest) == 0 {
		return d.failure
	}

	// A deploy that copies nothing need not have waited for its volumes.
	err := d.session.Await(ctx, client.Within(client.DefaultTimeout, func() (bool, error) {
		status, err := d.session.Status()
		isPending := func(c live.Candidate) bool {
			v := plan.FindVolume(status, c.Group)
			return v == nil || v.Owner == ""
		}
		return err == nil && (!expectsVolumes || !slices.ContainsFunc(rest, isPending)), err
	}))
	if err == nil || errors.Is(err, client.ErrTimeout) {
		err = live.AttachAll(ctx, d.session, d.project, rest, live.AttachOptions{})
	}

	if err != nil && d.failure != nil {
		return exit.WithLine(d.failure, err.Error())
	}
	return cmp.Or(err, d.failure)
}

// finish attaches the chosen directories, and adds a failure to the outcome of the deployment. It does so even if the services have
// not become ready, because the next deploy is no longer the first.
func (d *directoryChoice) finish(ctx context.Context, deployment *deploy.Deployment, outcome error) error {
	if len(d.chosen) == 0 || len(deployment.Steps) == 0 || ctx.Err() != nil {
		return outcome
	}

	err := d.attachRest(ctx, outcome == nil)

	const remedy = "the project is deployed, but not all of its directories are live\n  Remove the cause, and run `colloid volumes attach`."
	switch {
	case err == nil && outcome == nil:
		return live.Recall(ctx, d.session, d.project.Name)
	case err == nil:
		return outcome
	case outcome == nil:
		return exit.WithLine(err, remedy)
	}
	return exit.WithLine(outcome, err.Error())
}

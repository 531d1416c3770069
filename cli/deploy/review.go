package deploy

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// ExitNotRun is the status of `colloid run` if the job has no exit code. docker run uses the same one.
const ExitNotRun = 125

// exitStatuses has the refusals that do not count as invalid input.
var exitStatuses = map[plan.Code]int{
	plan.CodeConflict:     exit.Conflict,
	plan.CodeNameTaken:    exit.Failed,
	plan.CodeRestoring:    exit.Failed,
	plan.CodeUnsigned:     exit.Failed,
	plan.CodeSecondWriter: ExitNotRun,
}

// unexpectedRefusals has the findings that no flag lifts, and that refuse what earlier versions have deployed.
var unexpectedRefusals = []plan.Code{plan.CodeVolumeScaled, plan.CodeDirectProxy, plan.CodeMixedVersions}

// Prepare returns the plan for a goal, unless the planner or the hosts refuse it. It writes nothing.
func Prepare(s *client.Session, goal plan.Goal) (*Change, error) {
	c, err := Propose(s, goal)
	if err != nil {
		return nil, err
	}

	// The operator may lift the last refusal on a terminal, and that can change the plan.
	if refusals := c.Refusals(); len(refusals) > 0 && len(s.App.Unaccepted(refusals)) == 0 {
		c, err = Propose(s, goal)
		if err != nil {
			return nil, err
		}
	}

	for _, f := range c.At(plan.LevelRefuse) {
		if f.Accept.Kind == "" && slices.Contains(unexpectedRefusals, f.Code) {
			s.App.NoteRefusal(accept.Kind(f.Code))
		}
	}
	if err := c.Refusal(); err != nil {
		_ = c.adviseOnConflicts() // the refusal decides the exit status
		return nil, err
	}

	// The hosts still check each forced write when it is made, and by then the earlier ones may have made way for it. A restore
	// cannot take that chance, because it stops the project first.
	if goal.Force && !goal.RestoresData && goal.CopyOf == "" {
		if err := c.checkAddresses(); err != nil {
			s.App.TalkGrouped([]string{"warning: --force overrides this: " + err.Error()})
		}
		return c, nil
	}
	return c, c.validate()
}

// Refusals returns the findings that refuse the plan.
func (c *Change) Refusals() (refusals []accept.Refusal) {
	for _, f := range c.At(plan.LevelRefuse) {
		refusals = append(refusals, f.Refusal())
	}
	return refusals
}

// Refusal returns an error that lists the findings which refuse the plan, or nil.
func (c *Change) Refusal() error {
	refusals := c.At(plan.LevelRefuse)
	if len(refusals) == 0 {
		return nil
	}

	status := cmp.Or(exitStatuses[refusals[0].Code], exit.Usage)
	return client.RefusalError(status, c.Refusals(), "nothing was written")
}

func linesOf(findings []plan.Finding) []string {
	var messages []string
	for _, f := range findings {
		messages = append(messages, output.Message(f.String()))
	}
	return output.Group(messages...)
}

// validate asks the hosts whether they would accept each write, so that a rejected one leaves nothing half-applied. They check
// each against the current state, and are therefore not asked about the routes that deleted workloads hand on.
func (c *Change) validate() error {
	var deleted []*workload.Spec
	for _, d := range c.Deletions {
		deleted = append(deleted, client.SpecsIn(c.registers.Get(d.Key))...)
	}

	var keys []string
	values := map[string][]byte{}
	for _, st := range c.Steps {
		if !st.Result.IsWrite() {
			continue
		}

		value, err := workload.Encode(st.WithoutRoutesOf(deleted))
		if err != nil {
			return exit.Rejected(fmt.Sprintf("%s cannot take over a route: %v\n  First delete the service that has the route.", st.Name(), err))
		}
		keys = append(keys, st.Key)
		values[st.Key] = value
	}

	if len(keys) > 1 {
		c.registers.CheckTogether(values)
	}
	for _, key := range keys {
		if err := c.Validate(key, values[key]); err != nil {
			return err
		}
	}
	return c.checkAddresses()
}

// checkAddresses fails if another machine answers for a new virtual IP address.
func (c *Change) checkAddresses() error {
	addresses := strings.Join(c.NewAddresses(), " ")
	if addresses == "" {
		return nil
	}
	return c.session.Check("the virtual IP addresses", func(host *client.Session) error {
		return host.Explain("apply", host.Call(api.CodeVIPs, []byte(addresses), nil))
	})
}

// Validate returns the reason why the hosts would refuse a value for one of the plan's workloads.
func (c *Change) Validate(key string, value []byte) error {
	return c.session.Explain(key, c.registers.Validate(key, value))
}

// NewRemarks returns the [Change.Remarks] that no earlier deploy has printed.
func (c *Change) NewRemarks() []string { return c.Remarks(false) }

// Remarks returns the lines of the notes, and then those of the findings that ask. Unless verbose is set, it leaves out the notes
// about what has been deployed before.
func (c *Change) Remarks(verbose bool) []string {
	notes := slices.DeleteFunc(c.At(plan.LevelNote), func(f plan.Finding) bool { return f.IsRepeated && !verbose })
	return append(linesOf(notes), linesOf(c.At(plan.LevelAsk))...)
}

// Flags are the choices that the commands which change workloads have in common.
type Flags struct {
	Wait    WaitFlags
	DryRun  bool
	Yes     bool
	Verbose bool
	Seen    string // the digest of a dry run, or ""
	Format  client.OutputFormat
}

// Review prints the plan's findings, and asks for confirmation if one of them needs it.
func (c *Change) Review(flags Flags) error { return c.review(flags, false) }

// review implements Review. With mustAsk, it asks even if no finding needs that.
func (c *Change) review(flags Flags, mustAsk bool) error {
	// A change after this check fails the compare-and-set of its write.
	if flags.Seen != "" && flags.Seen != c.digest() {
		return exit.Errorf(exit.Conflict, "a workload, an image or the file has changed since the dry run; nothing was written\n"+
			"  Review the changes again.")
	}

	for _, line := range c.Remarks(flags.Verbose) {
		c.session.App.Talk("%s", line)
	}

	// With --seen, the operator has reviewed a dry run that had the same findings.
	hasQuestion := mustAsk || len(c.At(plan.LevelAsk)) > 0
	if !hasQuestion || flags.Yes || flags.DryRun || flags.Seen != "" {
		return nil
	}
	return c.session.App.Confirm()
}

// digest identifies both the values that the steps replace and those that they write.
func (c *Change) digest() string {
	hash := sha256.New()
	for _, st := range c.Steps {
		fmt.Fprintf(hash, "%s %s %s %x\n", st.Key, st.Result, c.registers.Get(cmp.Or(st.Replaces, st.Key)).Digest, st.Encoded)
	}
	return hex.EncodeToString(hash.Sum(nil)[:16])
}

// Document returns the plan as `-o json` prints it.
func (c *Change) Document() api.Plan {
	p := api.Plan{Digest: c.digest(), Steps: []api.PlanStep{}}
	add := func(key string, result plan.Result, changes []string) {
		p.Steps = append(p.Steps, api.PlanStep{Key: key, Result: string(result), Current: c.registers.Get(key).Digest, Changes: changes})
	}

	for _, st := range c.Steps {
		add(st.Key, st.Result, st.Changes)
	}
	for _, d := range c.Deletions {
		add(d.Key, d.Result, nil)
	}
	return p
}

// PrintDryRun prints the plan in place of its results.
func (c *Change) PrintDryRun(format client.OutputFormat) error {
	a := c.session.App
	if format == client.FormatJSON {
		return cmp.Or(a.PrintJSON(c.Document()), c.adviseOnConflicts())
	}

	for _, st := range c.Document().Steps {
		a.Data("%s %s (dry run)", client.NameOf(st.Key), st.Result)
		PrintChanges(a, st.Changes)
	}
	return c.adviseOnConflicts()
}

// PrintChanges prints the differences of one workload.
func PrintChanges(a *client.App, changes []string) {
	for _, change := range changes {
		a.Data("  %s", output.Printable(change))
	}
}

// adviseOnConflicts says how to resolve the conflicts that the plan leaves alone, and returns [ErrConflict] if there are any.
func (c *Change) adviseOnConflicts() (err error) {
	for _, st := range c.Document().Steps {
		if st.Result == string(plan.Conflict) {
			AdviseOnConflict(c.session, c.registers.Get(st.Key))
			err = ErrConflict
		}
	}
	return err
}

// AdviseOnConflict prints a key's conflicting values, if any, and how to resolve them on standard error.
func AdviseOnConflict(s *client.Session, entries *client.Stored) {
	if !client.InConflict(entries) {
		return
	}

	a := s.App
	a.Talk("colloid: %s has %d concurrent values; updates wait until you choose one:", client.NameOf(entries.Key), len(entries.Entries))
	texts := client.DescribeValues(entries.Key, entries.Entries)
	for i, author := range s.Authors(nil, entries.Key, entries.Entries) {
		a.Talk("  %d  %s  (written by %s)", i+1, texts[i], author)
	}

	a.Talk("colloid: compare them with `%s`. Choose one with `%s`, or write another with --from-file FILE",
		cmdline.Format("colloid get %s", client.NameOf(entries.Key)),
		cmdline.Format("colloid resolve %s --seen %s --take N", client.NameOf(entries.Key), entries.Digest))
}

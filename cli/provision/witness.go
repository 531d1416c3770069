package provision

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

// witnessPolicy is the policy that names the witness.
const witnessPolicy = "blockd"

// witnessTimeout is how long the volumes may take to follow a change of the witness. A replica that has just failed waits for a
// minute before it takes part again.
const witnessTimeout = 90 * time.Second

// WitnessCommand returns `colloid cluster witness`.
func WitnessCommand(a *client.App) *cobra.Command {
	command := &cobra.Command{
		Use:   "witness",
		Short: "Set, test or remove the witness, which lets two hosts fail over",
		Long: `When two hosts lose contact, a witness decides which of them may go on with a volume. With a witness, the failover
is automatic. The witness is an S3 bucket with conditional writes, or Colloid's own server on a third machine. It
sees no data and no names. Volumes with three replicas need no witness.`,
		Example: "  colloid cluster witness set https://pi.example.com\n  colloid cluster witness test",
	}

	command.AddCommand(witnessSet(a), witnessTest(a), witnessRemove(a))
	return command
}

func witnessSet(a *client.App) *cobra.Command {
	var c consent
	var flags bucketFlags
	command := &cobra.Command{
		Use:   "set URL",
		Short: "Test a witness, and make every host use it",
		Long: `URL is https://HOST[:PORT] for Colloid's server, or s3:https://HOST/BUCKET[/PREFIX] for a bucket. The command asks for
the server's token or the bucket's secret key, or reads it from standard input. The cluster file only refers to it.

To run the server, install Colloid's package on a machine outside the cluster, run
"systemctl enable --now colloid-witness", and allow TCP port 12424. The token is in /var/lib/colloid-witness/token.

The new witness replaces any earlier one, which may be down. All hosts must be up. No workload is interrupted.
Never restore a witness from a backup, and do not use a bucket that is replicated between regions.`,
		Example: "  ssh root@pi cat /var/lib/colloid-witness/token | colloid cluster witness set https://pi.example.com\n" +
			"  colloid cluster witness set s3:https://s3.example.com/shop-witness --access-key AKIAEXAMPLE",
		Args: cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "witness", Result: "configured"},
		}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			added, err := flags.statement(command.Context(), a, arguments[0])
			if err != nil {
				return err
			}
			return replaceWitness(command.Context(), a, c, added)
		},
	}

	command.Flags().StringVar(&flags.accessKey, "access-key", "", "`ID` of the bucket's access key")
	command.Flags().StringVar(&flags.region, "region", "", "`region` of the bucket, unless it is us-east-1")
	c.register(command)
	return command
}

type bucketFlags struct{ accessKey, region string }

// statement asks for the secret of a witness, and returns the policy that names it.
func (f bucketFlags) statement(ctx context.Context, a *client.App, url string) ([]statement, error) {
	isBucket := strings.HasPrefix(url, "s3:")
	switch {
	case strings.Contains(url, "@") || (!isBucket && !strings.HasPrefix(url, "https://")):
		return nil, exit.Errorf(exit.Usage, "invalid witness: expected https://HOST[:PORT] or s3:https://HOST/BUCKET[/PREFIX]")
	case isBucket && f.accessKey == "":
		return nil, exit.Errorf(exit.Usage, "a bucket needs an access key\n  Pass the key's ID with --access-key.")
	case !isBucket && f != bucketFlags{}:
		return nil, exit.Errorf(exit.Usage, "--access-key and --region are only for a bucket\n  Begin the URL of a bucket with s3:.")
	case strings.HasPrefix(url, "s3:http:"):
		a.Talk("warning: without TLS, anyone on the network path can answer for the witness, and let both hosts write\n" +
			"  Use an https URL, unless you trust that network.")
	}

	name, body := "Token", "token "
	if isBucket {
		name, body = "Secret key", "s3_key "+syntax.Quote(f.accessKey)+" "
	}
	secret, err := a.AskSecret(ctx, name)
	if err != nil {
		return nil, err
	}

	body += syntax.Quote(secret)
	if f.region != "" {
		body += "; s3_region " + syntax.Quote(f.region)
	}

	statements, err := parseStatements("witness", fmt.Sprintf("witness %s { %s }", syntax.Quote(url), body))
	if err != nil { // the message could quote the secret
		return nil, exit.Errorf(exit.Usage, "the URL or the credentials are too long")
	}
	return statements, nil
}

func witnessRemove(a *client.App) *cobra.Command {
	var c consent
	command := &cobra.Command{
		Use:   "rm",
		Short: "Stop using the witness",
		Long: `Volumes with two replicas keep both copies, but their failover becomes manual. All hosts must be up; the witness
may be down. Once the command has succeeded, you can delete the witness.`,
		Example: "  colloid cluster witness rm",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "witness", Result: "deleted"},
		}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error { return replaceWitness(command.Context(), a, c, nil) },
	}

	c.register(command)
	return command
}

func witnessTest(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:   "test",
		Short: "Check that every host can use the witness",
		Long: `All hosts compete for some test objects, and the witness must give each object to exactly one of them. Volumes are
not affected.`,
		Example: "  colloid cluster witness test",
		Args:    cobra.NoArgs,
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "witness", Result: "verified"},
		}.Annotations(),
		RunE: func(command *cobra.Command, _ []string) error {
			files, unreachable, err := openAll(command.Context(), a, fileNameOf(witnessPolicy))
			if err != nil || len(files) == 0 {
				return cmp.Or(err, missed(unreachable))
			}

			for _, f := range files {
				if witnessIn(f.text).text == "" {
					return exit.Errorf(exit.Failed, "%s has no witness\n  Set one with `colloid cluster witness set URL`.", f.machine.destination)
				}
			}
			if err := tryWitness(command.Context(), files); err != nil {
				return err
			}

			for _, f := range files {
				a.Data("%s: the witness %s works", f.machine.destination, witnessIn(f.text).words[1])
			}
			return missed(unreachable)
		},
	}
}

func isWitness(s statement) bool { return s.startsWith("witness") && len(s.words) > 1 }

// witnessIn returns the statement of a policy that names the witness, or the zero value.
func witnessIn(policy string) statement {
	statements, _ := parseStatements("", policy) // an invalid policy names none
	if i := slices.IndexFunc(statements, isWitness); i >= 0 {
		return statements[i]
	}
	return statement{}
}

// replaceWitness makes the hosts use the witness that a statement names, or none, and waits for the volumes.
func replaceWitness(ctx context.Context, a *client.App, agreed consent, added []statement) error {
	c, err := openChange(ctx, a, options{consent: agreed})
	if err != nil {
		return err
	}

	edit := policyEdit{policy: witnessPolicy, added: added, removes: isWitness}
	if err := edit.editClusterFile(c); err != nil {
		return err
	}
	if err := c.apply(ctx); err != nil || c.dryRun {
		return err
	}

	var id string
	if len(added) > 0 {
		id, err = runTrial(ctx, witnessFiles(c)[0], "identify", 0)
		if err != nil {
			return err
		}
	}
	if err := awaitWitness(ctx, a, strings.TrimSpace(id)); err != nil {
		return err
	}

	if id == "" {
		a.Data("the cluster has no witness; the failover of volumes with two replicas is manual")
	} else {
		a.Data("the witness is %s; the failover of volumes with two replicas is automatic", added[0].words[1])
	}
	return nil
}

// awaitWitness waits until every volume with two replicas depends on the witness with an ID, or on none.
func awaitWitness(ctx context.Context, a *client.App, id string) error {
	return a.With(func(s *client.Session) error {
		var pending []string
		err := s.Await(ctx, client.Within(witnessTimeout, func() (bool, error) {
			status, err := s.Status()
			if err != nil {
				return false, err
			}

			pending = pendingForWitness(status, id)
			return len(pending) == 0, nil
		}))
		if !errors.Is(err, client.ErrTimeout) {
			return err
		}

		return exit.Errorf(exit.Failed, "the policy is changed, but not in effect yet: %s\n"+
			"  A volume follows once both of its replicas are healthy. Keep any earlier witness until this command succeeds.",
			strings.Join(pending, "; "))
	})
}

// pendingForWitness describes everything that does not use the witness with an ID yet.
func pendingForWitness(status *api.Status, id string) (pending []string) {
	if w := cmp.Or(status.Witness, &api.Witness{}); w.ID != id {
		pending = append(pending, "blockd on "+client.CellName(status, status.Cell.ID)+" has not loaded the policy")
	}

	// The trial has run outside blockd's sandbox.
	for _, alarm := range status.Alarms {
		if alarm.Code == api.AlarmWitnessFailing {
			pending = append(pending, client.WithHostNames(status, alarm.Text))
		}
	}

	for _, v := range status.Volumes {
		voters := slices.DeleteFunc(slices.Clone(v.Replicas), func(r api.VolumeReplica) bool { return !r.Voter })
		isUnready := func(r api.VolumeReplica) bool { return !r.Current || (id != "" && !r.CastingVote) }
		hasFollowed := v.Witness == id && v.State != api.VolumeDegraded && !slices.ContainsFunc(voters, isUnready)
		if len(voters) == 2 && !hasFollowed {
			pending = append(pending, fmt.Sprintf("volume %s has not followed, and its state is %s", v.Name, v.State))
		}
	}
	return pending
}

// witnessFiles returns the planned policies of those hosts that are members already.
func witnessFiles(c *change) (files []*file) {
	for _, h := range c.planned() {
		i := slices.IndexFunc(h.files, func(f *file) bool { return f.policy() == witnessPolicy })
		if i >= 0 && h.entry.Cell != "" {
			files = append(files, h.files[i])
		}
	}
	return files
}

// checkWitnessChange refuses to change the witness unless all hosts take part, and the new witness passes a trial. An edit
// of the cluster file can make such a change too.
func checkWitnessChange(ctx context.Context, c *change) error {
	if c.revokes || c.toleratesMissed {
		return nil // such a command only completes an earlier change, and must work while something is down
	}

	files := witnessFiles(c)
	if !slices.ContainsFunc(files, func(f *file) bool { return witnessIn(f.old).text != witnessIn(f.text).text }) {
		return nil
	}

	// A volume gets a new ticket only with both replicas, so the change would not bring back one that waits. A new key
	// for the same bucket may.
	onlyRotatesKey := !slices.ContainsFunc(files, func(f *file) bool { return !isSameBucket(witnessIn(f.old), witnessIn(f.text)) })
	for _, entry := range c.file.Hosts {
		if err := c.whyOutOfReach(entry); err != nil && entry.Cell != "" && !onlyRotatesKey {
			return unchanged(err.Error(), "changing the witness needs all hosts\n  Bring the missing host back, or remove it from the cluster.")
		}
	}

	files = slices.DeleteFunc(files, func(f *file) bool { return witnessIn(f.text).text == "" })
	if len(files) == 0 {
		return nil
	}
	if err := tryWitness(ctx, files); err != nil {
		return unchanged(err.Error())
	}
	return nil
}

func isSameBucket(a, b statement) bool {
	return isWitness(a) && strings.HasPrefix(a.words[1], "s3:") && slices.Equal(a.words, b.words)
}

// tryWitness lets the hosts of some policies race for the same tickets, and fails unless each ticket has one winner.
func tryWitness(ctx context.Context, files []*file) error {
	files[0].machine.app.Talk("testing the witness")
	first := rand.Uint64()
	if _, err := runTrial(ctx, files[0], "begin", first); err != nil {
		return err
	}

	reports := make([]string, len(files))
	failures := make([]error, len(files))
	var races sync.WaitGroup
	for i, f := range files {
		races.Go(func() { reports[i], failures[i] = runTrial(ctx, f, "race", first) })
	}
	races.Wait()

	_, err := runTrial(ctx, files[0], "end", first)
	return cmp.Or(cmp.Or(failures...), judgeRace(reports), err)
}

// judgeRace takes each host's list of the number of winners for each ticket.
func judgeRace(reports []string) error {
	totals := map[int]int{}
	for _, report := range reports {
		var winners []uint8
		if json.Unmarshal([]byte(report), &winners) != nil || len(winners) == 0 {
			return exit.Errorf(exit.Failed, "test the witness: the result of a host is unreadable")
		}
		for ticket, count := range winners {
			totals[ticket] += int(count)
		}
	}

	for _, total := range totals {
		if total != 1 {
			return exit.Errorf(exit.Failed, "the witness has let %d competing writes succeed instead of one, so it is not safe\n"+
				"  Use a store whose conditional writes are atomic, or Colloid's own server.", total)
		}
	}
	return nil
}

// runTrial runs one step of a trial on the host of a policy. The credentials stay out of the command line.
func runTrial(ctx context.Context, f *file, step string, first uint64) (string, error) {
	const script = `/usr/lib/colloid/blockd try-witness "$@"`
	report, err := f.machine.run(ctx, strings.NewReader(witnessIn(f.text).text), script, step, fmt.Sprint(first))
	if err != nil {
		return "", f.machine.failure("test the witness", fmt.Errorf("%s\n"+
			"  Check the URL, the credentials and the firewalls. The witness must run outside the cluster, and support conditional writes.",
			f.hideSecrets(err.Error())))
	}
	return report, nil
}

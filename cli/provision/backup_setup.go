package provision

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/internal/secret"
	"colloid.net/internal/workload/syntax"
	"colloid.net/ipc/api"
)

// Variables that give a script's secrets to `colloid backups setup`.
const (
	variableBackupPassword = "COLLOID_BACKUP_PASSWORD"
	variableBackupKey      = "COLLOID_BACKUP_KEY"
)

const backupPolicy = "backup"

// repositoryKeywords are the statements of backup.policy that say how to open the repository. A setup replaces all of them.
var repositoryKeywords = []string{"destination", "password", "s3_key", "s3_region", "ssh_key", "ssh_host_key"}

// backupSetup is one run of `colloid backups setup`.
type backupSetup struct {
	consent
	app                        *client.App
	destination                string
	region, sshKey, sshHostKey string

	files    []*file             // backup.policy of each host
	stored   map[string][]string // the arguments on which all hosts agree, by keyword
	settings map[string][]string // the same for the new repository

	isEmpty        bool // the destination has no repository yet
	isPasswordOurs bool // the command has made the password up
}

// BackupSetupCommand returns `colloid backups setup`.
func BackupSetupCommand(a *client.App) *cobra.Command {
	b := backupSetup{app: a}
	command := &cobra.Command{
		Use:   "setup DESTINATION",
		Short: "Test a destination, and make every host back up to it",
		Long: `DESTINATION is s3:https://HOST/BUCKET/PATH, sftp:USER@HOST:/PATH or a directory. The command installs restic, tests the
destination from every host, and then replaces any earlier destination. If the test fails, the settings stay as they are.

It asks for a bucket's access key. It keeps the password that the hosts have, and asks for that of an existing repository.
Otherwise it makes up a password, and shows it once.

In a script, set ` + variableBackupPassword + `, and set ` + variableBackupKey + ` to ID:SECRET.`,
		Example: "  colloid backups setup s3:https://s3.example.com/bucket/colloid\n  colloid backups setup /mnt/disk/colloid",
		Args:    cobra.ExactArgs(1),
		Annotations: client.Properties{
			Effect: &client.Object{Kind: client.KindSetting, Name: "backups", Result: "configured"},
		}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			b.destination = arguments[0]
			return b.run(command.Context())
		},
	}

	command.Flags().StringVar(&b.region, "region", "", "`region` of the bucket, if its provider needs one")
	command.Flags().StringVar(&b.sshKey, "ssh-key", "", "for SFTP, the hosts' private key `FILE`, which must be in /etc")
	command.Flags().StringVar(&b.sshHostKey, "ssh-host-key", "", "for SFTP, the server's public `KEY`, as in 'ssh-ed25519 AAAA...'")
	b.register(command)
	return command
}

func (b *backupSetup) isBucket() bool    { return strings.HasPrefix(b.destination, "s3:") }
func (b *backupSetup) isSFTP() bool      { return strings.HasPrefix(b.destination, "sftp:") }
func (b *backupSetup) isDirectory() bool { return strings.HasPrefix(b.destination, "/") }

func (b *backupSetup) run(ctx context.Context) error {
	if err := b.checkArguments(); err != nil {
		return err
	}
	if err := b.openPolicies(ctx); err != nil {
		return err
	}
	if err := b.chooseAccess(ctx); err != nil {
		return err
	}
	if err := b.checkDirectory(ctx); err != nil {
		return err
	}

	canTest, err := b.provideRestic(ctx)
	if err != nil || !canTest {
		return err
	}
	if err := b.choosePassword(ctx); err != nil {
		return err
	}

	edit := policyEdit{consent: b.consent, policy: backupPolicy, added: b.statements()}
	edit.removes = func(s statement) bool { return slices.Contains(repositoryKeywords, s.words[0]) }
	edit.onceAgreed = func() error { return b.prepareDestination(ctx) }
	if err := edit.run(ctx, b.app); err != nil || b.dryRun {
		return err
	}

	b.app.Data("backups go to %s", b.destination)
	return nil
}

// checkArguments never quotes the destination, which may have a password by mistake.
func (b *backupSetup) checkArguments() error {
	switch {
	case !b.isBucket() && !b.isSFTP() && !b.isDirectory():
		return exit.Errorf(exit.Usage, "invalid destination: expected s3:https://HOST/BUCKET/PATH, sftp:USER@HOST:/PATH or an absolute path")
	case b.isBucket() && strings.Contains(b.destination, "@"), len(secret.PasswordsIn(b.destination)) > 0:
		return exit.Errorf(exit.Usage, "the destination contains credentials, which every user of the cluster could read\n"+
			"  Leave them out. The command asks for a bucket's key.")
	case !b.isBucket() && b.region != "":
		return exit.Errorf(exit.Usage, "--region is only for a bucket\n  Begin the destination with s3:.")
	case !b.isSFTP() && b.sshKey+b.sshHostKey != "":
		return exit.Errorf(exit.Usage, "--ssh-key and --ssh-host-key are only for SFTP\n  Begin the destination with sftp:.")
	}
	return nil
}

// openPolicies reads the hosts' present settings. It keeps only those that all hosts have, so that no single host chooses a
// password for the others.
func (b *backupSetup) openPolicies(ctx context.Context) (err error) {
	b.files, err = openEverywhere(ctx, b.app, backupPolicy)
	if err != nil {
		return err
	}

	b.stored = map[string][]string{}
	for _, s := range b.files[0].statements() {
		lacksIt := func(f *file) bool { return !hasText(f.statements(), s.text) }
		if !slices.ContainsFunc(b.files, lacksIt) {
			b.stored[s.words[0]] = s.words[1:]
		}
	}
	return nil
}

// chooseAccess collects all settings but the password. The hosts keep those that the operator does not give, unless the
// destination changes.
func (b *backupSetup) chooseAccess(ctx context.Context) error {
	b.settings = map[string][]string{"destination": {b.destination}}
	if slices.Equal(b.stored["destination"], b.settings["destination"]) {
		maps.Copy(b.settings, b.stored)
	}

	for keyword, value := range map[string]string{"s3_region": b.region, "ssh_key": b.sshKey} {
		if value != "" {
			b.settings[keyword] = []string{value}
		}
	}
	if words := strings.Fields(b.sshHostKey); len(words) > 0 {
		b.settings["ssh_host_key"] = words[:min(len(words), 2)] // a .pub file ends with a comment
	}

	lacksSSHKey := b.settings["ssh_key"] == nil || b.settings["ssh_host_key"] == nil
	if b.isSFTP() && lacksSSHKey {
		return exit.Errorf(exit.Usage, "an SFTP destination needs a private key on the hosts, and the server's public key\n"+
			"  Pass them with --ssh-key and --ssh-host-key.")
	}
	if b.isBucket() {
		return b.chooseBucketKey(ctx)
	}
	return nil
}

func (b *backupSetup) chooseBucketKey(ctx context.Context) error {
	if given := strings.TrimSpace(b.app.Variable(variableBackupKey)); given != "" {
		at := strings.IndexAny(given, ": ")
		if at <= 0 || at == len(given)-1 {
			return exit.Errorf(exit.Usage, "%s lacks a part of the key\n  Set it to the key's ID, a colon and its secret.", variableBackupKey)
		}
		b.settings["s3_key"] = []string{given[:at], given[at+1:]}
		return nil
	}
	if !b.app.IsInteractive() {
		return nil
	}

	question := "Access key ID (Enter for the hosts' instance role)"
	if b.settings["s3_key"] != nil {
		question = "Access key ID (Enter to keep the key)"
	}
	id, err := b.app.AskOptionalSecret(ctx, question)
	if err != nil || strings.TrimSpace(id) == "" {
		return err
	}

	key, err := b.app.AskSecret(ctx, "Secret access key")
	b.settings["s3_key"] = []string{strings.TrimSpace(id), strings.TrimSpace(key)}
	return err
}

// choosePassword tests the destination, and settles on a password that opens its repository or will encrypt a new one.
func (b *backupSetup) choosePassword(ctx context.Context) error {
	given := strings.TrimRight(b.app.Variable(variableBackupPassword), "\r\n")
	known := cmp.Or(given, strings.Join(b.stored["password"], " "))
	b.app.Talk("testing the destination")

	found, err := b.tryPassword(ctx, cmp.Or(known, rand.Text()))
	mustAsk := found == api.BackupTrialWrongPassword && given == ""
	switch {
	case err != nil:
		return err
	case mustAsk && !b.app.IsInteractive():
		return settingsUnchanged("the destination has a repository, and the hosts do not have its password\n" +
			"  Set " + variableBackupPassword + ", or run the command on a terminal.")
	case mustAsk:
		known, err = b.app.AskSecret(ctx, "Password of the existing repository")
		if err != nil {
			return err
		}
		found, err = b.tryPassword(ctx, known)
		if err != nil {
			return err
		}
	}

	b.isEmpty = found == api.BackupTrialEmpty
	b.isPasswordOurs = known == ""
	switch {
	case found == api.BackupTrialWrongPassword:
		return settingsUnchanged("the password does not open the repository at the destination\n" +
			"  Give the password of that repository, or choose another path for a new one.")
	case b.isPasswordOurs && !b.app.IsInteractive():
		return settingsUnchanged("a new repository needs a password, and a script's output is no place for one\n" +
			"  Set " + variableBackupPassword + ", or run the command on a terminal.")
	}
	return nil
}

// statements returns the new settings as host policy.
func (b *backupSetup) statements() (all []statement) {
	for _, keyword := range repositoryKeywords {
		s := syntax.Statement{Name: keyword}
		for _, word := range b.settings[keyword] {
			s.Arguments = append(s.Arguments, syntax.Word{Text: word})
		}
		if len(s.Arguments) > 0 {
			all = append(all, b.asStored(newStatement(s)))
		}
	}
	return all
}

// asStored returns a statement as the hosts have written it, if they have an equal one. A difference in quoting then does not
// count as a change.
func (b *backupSetup) asStored(s statement) statement {
	for _, stored := range b.files[0].statements() {
		if slices.Equal(stored.words, s.words) {
			return stored
		}
	}
	return s
}

// prepareDestination creates the repository if there is none. A password that the command has made up is shown as soon as it
// protects anything, because a later step can still fail.
func (b *backupSetup) prepareDestination(ctx context.Context) error {
	if b.isEmpty {
		if _, err := b.try(ctx, b.files[0], trialCreate); err != nil {
			return err
		}
	}

	if b.isPasswordOurs {
		b.app.Talk("The backups' password is shown only now. Save it in a password manager:\n\n    %s\n", b.settings["password"][0])
	}
	return b.exposeDirectory(ctx)
}

// settingsUnchanged is like unchanged, for a command that may have installed restic.
func settingsUnchanged(problem string) error {
	return &exit.Error{Code: exit.Failed, Lines: append(strings.Split(problem, "\n"), "the backup settings are unchanged")}
}

package provision

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/clusterfile"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/policyfile/applied"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
)

// Files that provisioning keeps on each host, besides its policy.
const (
	recordPath   = "/var/lib/colloid/" + applied.RecordName
	revisionPath = "/etc/colloid/" + applied.RevisionName
	relayHome    = "/var/lib/" + clusterfile.RelayUser
	loginsPath   = relayHome + "/.ssh/authorized_keys"
)

// record is a host's copy of the cluster file, as it was last applied there. Only root can read it.
type record struct {
	applied.Record
	Text    string            `json:"file"`
	Secrets map[string]string `json:"secrets"` // those that the host's own policy has

	file *clusterfile.File // empty if the host has no valid record
}

// plannedHost is a host with its state and the changes that it needs.
type plannedHost struct {
	*machine
	err      error             // why the host could not be inspected
	status   *api.Status       // nil unless its cell is running
	contents map[string]string // of its files, by path
	record   record

	entry   *clusterfile.Host // nil unless the change reaches the host
	release *release          // nil if Colloid is installed
	files   []*file
	secrets map[string]string // that its files will have
	digests map[string]string // of the statements that the cluster file gives it, by path
	labels  map[string]string // an empty value removes one
	exposed []string          // see change.exposure
	adopted []string          // the keys of the workloads that the first host already runs

	isAdded    bool // this command has put it into the file
	hasEntered bool // its cell is or may be in the cluster, although its setup has not finished
}

// surveyHost logs in to a host and reads its state. It changes nothing.
func surveyHost(ctx context.Context, a *client.App, destination ssh.Destination) *plannedHost {
	h := &plannedHost{record: record{file: new(clusterfile.File)}}
	h.machine, h.err = logIn(ctx, a, destination)
	if h.err == nil {
		h.err = h.load(ctx)
	}
	return h
}

// loadScript prints the cell's status and each file in its arguments as NAME=BASE64.
const loadScript = `
echo "status=$(timeout 20 colloid --context local status -o json 2>/dev/null | base64 -w0)"
for path; do
	[ -e "$path" ] || continue
	content=$(base64 -w0 "$path")
	echo "$path=$content"
done
`

func (h *plannedHost) load(ctx context.Context) error {
	wanted := []string{recordPath, revisionPath, loginsPath}
	for _, policy := range clusterfile.PolicyNames {
		wanted = append(wanted, h.policyFile(policy).path())
	}

	text, err := h.run(ctx, nil, loadScript, wanted...)
	if err != nil {
		return h.failure("read its policy", err)
	}

	h.contents = map[string]string{}
	for name, encoded := range parseFacts(text) {
		content, err := base64.StdEncoding.DecodeString(encoded)
		if err != nil {
			return h.failure("read its policy", err)
		}
		h.contents[name] = string(content)
	}

	if json.Unmarshal([]byte(h.contents["status"]), &h.status) != nil {
		h.status = nil
	}

	// Without a valid record, all statements of the host count as written by hand.
	_ = json.Unmarshal([]byte(h.contents[recordPath]), &h.record)
	recorded, _ := clusterfile.Parse(recordPath, h.record.Text)
	h.record.file = cmp.Or(recorded, h.record.file)
	return nil
}

// fileNamed returns a file of the host as it was read.
func (h *plannedHost) fileNamed(name string) *file {
	f := &file{machine: h.machine, name: name}
	f.old = h.contents[f.path()]
	f.text = f.old
	return f
}

func (h *plannedHost) policyFile(policy string) *file { return h.fileNamed(fileNameOf(policy)) }

// pinnedRoot returns the root key that the host pinned when it was read, or zero.
func (h *plannedHost) pinnedRoot() trust.Key {
	var root trust.Key
	for _, s := range h.policyFile("trust").statements() {
		if s.startsWith("root") && len(s.words) == 2 {
			_ = root.UnmarshalText([]byte(s.words[1])) // an invalid key pins nothing
		}
	}
	return root
}

// recordedEntry returns the host's entry in its own copy of the file, which may be empty.
func (h *plannedHost) recordedEntry(cell string) *clusterfile.Host {
	return cmp.Or(h.record.file.HostOf(cell), new(clusterfile.Host))
}

// managed returns the texts of the statements that an earlier change has put into one of the host's policies.
func (h *plannedHost) managed(cell, policy string) []string {
	var texts []string
	for _, template := range h.record.file.Statements(h.recordedEntry(cell), policy) {
		s, err := clusterfile.Expand(template, func(name string) string { return h.record.Secrets[name] })
		if err == nil {
			texts = append(texts, clusterfile.Canonical(s))
		}
	}
	return texts
}

// writeRecord notes on the host that it matches a cluster file.
func (h *plannedHost) writeRecord(ctx context.Context, f *clusterfile.File) error {
	text, err := json.Marshal(record{Digests: h.digests, Text: f.String(), Secrets: h.secrets})
	if err != nil {
		return err
	}
	return h.overwrite(ctx, recordPath, string(text))
}

// writeRevision tells the host's cell which revision it has. The cells that have an older one then raise an alarm.
func (h *plannedHost) writeRevision(ctx context.Context, f *clusterfile.File) error {
	return h.overwrite(ctx, revisionPath, fmt.Sprintln(f.Cluster, f.Revision.Number))
}

func (h *plannedHost) overwrite(ctx context.Context, path, text string) error {
	f := h.fileNamed(path)
	f.text = text
	h.contents[path] = text
	return f.write(ctx)
}

// planLogins returns the SSH keys of the relay user. Each can run only the relay, on behalf of its operator.
func (h *plannedHost) planLogins(operators []clusterfile.Operator) *file {
	f := h.fileNamed(loginsPath)
	f.text = ""
	for _, o := range operators {
		if o.SSHKey != "" {
			relay := cmdline.Format("colloid relay --operator %v", o.Key)
			f.text += fmt.Sprintf("restrict,command=\"%s\" %s %s\n", relay, o.SSHKey, o.Name)
		}
	}

	note := func(sign, text, other string) {
		for line := range strings.Lines(text) {
			if !slices.Contains(strings.SplitAfter(other, "\n"), line) {
				name := strings.TrimSpace(line[strings.LastIndex(line, " ")+1:])
				f.changes = append(f.changes, sign+" the SSH key of "+name)
			}
		}
	}
	note("-", f.old, f.text)
	note("+", f.text, f.old)
	return f
}

// relayUserScript creates the user $1 with the groups $3. Its home $2 belongs to root, so it cannot add keys. sshd
// refuses a locked account, so it gets a password that nothing matches.
const relayUserScript = `
install -d -m 755 "$2" "$2/.ssh"
id "$1" >/dev/null 2>&1 || useradd --system --no-create-home --home-dir "$2" --shell /bin/sh --password '*' --groups "$3" "$1"
install -d -m 700 -o "$1" "$2/` + relay.LockDirectoryName + `"
`

// resticScript installs restic. A new host may still be installing its own updates, and may have no package lists.
const resticScript = `
if command -v apt-get >/dev/null; then
	tries=0
	until log=$(LC_ALL=C apt-get -q update 2>&1) || [ $tries = 60 ]; do
		case $log in *'Could not get lock'*) sleep 5 ;; *) break ;; esac
		tries=$((tries + 1))
	done
	DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=300 install --no-install-recommends restic ca-certificates
else
	dnf -qy install restic
fi
`

func (m *machine) installRestic(ctx context.Context) error {
	m.say("installing restic")
	if _, err := m.run(ctx, nil, resticScript); err != nil {
		remedy := "Install it by hand, and repeat the command."
		if m.facts["format"] == "rpm" {
			remedy += "\n  On RHEL and its relatives, restic is in EPEL. On AlmaLinux and Rocky Linux, `dnf install epel-release` adds that repository."
		}
		return m.failure("install restic", fmt.Errorf("%w\n  %s", err, remedy))
	}
	return nil
}

// needsRestic reports whether a planned file gives a backup destination to a host that cannot use it.
func (h *plannedHost) needsRestic(f *file) bool {
	isDestination := func(s statement) bool { return s.startsWith("destination") }
	return f.policy() == "backup" && h.facts["restic"] == "" && slices.ContainsFunc(f.statements(), isDestination)
}

// provideRestic installs restic if the host needs it, and then checks the backup policy, which is invalid without it.
func (h *plannedHost) provideRestic(ctx context.Context) error {
	index := slices.IndexFunc(h.files, h.needsRestic)
	if index < 0 {
		return nil
	}

	if err := h.installRestic(ctx); err != nil {
		return err
	}

	if h.release != nil { // it has no parser yet
		return nil
	}
	return h.files[index].check(ctx)
}

// writeFiles writes those of the files that have changed.
func (h *plannedHost) writeFiles(ctx context.Context, files []*file) error {
	for _, f := range files {
		if f.text == f.old {
			continue
		}

		if f.name == loginsPath {
			_, err := h.run(ctx, nil, relayUserScript, clusterfile.RelayUser, relayHome, api.GroupRead+","+api.GroupWrite)
			if err != nil {
				return h.failure("create the user "+clusterfile.RelayUser, err)
			}
		}

		if err := f.write(ctx); err != nil {
			return err
		}
		f.isWritten = true
		h.say("wrote %s", f.path())
	}
	return nil
}

// restoreFiles undoes writeFiles, so that a host outside the cluster keeps none of its secrets, keys and grants.
func (h *plannedHost) restoreFiles(ctx context.Context, files []*file) {
	for _, f := range files {
		if !f.isWritten || ctx.Err() != nil {
			continue
		}

		undo := *f
		undo.old, undo.text = f.text, f.old
		if err := undo.write(ctx); err != nil {
			h.say("warning: cannot remove the cluster's lines from %s: %v", f.path(), err)
			continue
		}

		f.isWritten = false
		h.say("restored %s", f.path())
	}
}

// awaitRoster waits until the host's cell has applied its pin, and has the roster that the pinned key has signed.
func (m *machine) awaitRoster(ctx context.Context, session *client.Session, root trust.Key) error {
	return m.awaitPin(ctx, session, root, true)
}

// awaitPin waits until the host's cell has applied its pin and, if needsRoster is set, has that key's roster.
func (m *machine) awaitPin(ctx context.Context, session *client.Session, root trust.Key, needsRoster bool) error {
	if root.IsZero() {
		return nil
	}

	return poll(ctx, startTimeout, func() error {
		view, err := session.TrustView(trust.SubjectRoster)
		if err != nil {
			return err
		}
		if view.Pinned != root || (needsRoster && view.Epoch == 0) {
			return m.failure("pin the root key", errors.New("the host has not accepted the new root key\n"+
				"  Check /etc/colloid/trust.policy and `journalctl -u colloid-meshd` on the host."))
		}
		return nil
	})
}

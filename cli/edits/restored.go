package edits

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/plan"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// No backup has the records, and no backup may choose which of a host's files root sends. So a rebuilt host sends nothing until the next
// `up`. A restore on a host leaves a reminder for each workload with files that it creates, and the timer raises an alarm for that.

// reminder stands for the missing record of a restored workload.
type reminder struct {
	Key      string    `json:"key"`
	Restored string    `json:"restored"` // the digest of the environment, as in record.Deployed
	Since    time.Time `json:"since"`
}

// reminderWaits is how long a reminder waits for its restore to create the workload.
const reminderWaits = 24 * time.Hour

// Remind makes this machine, if it is a host of the cluster, ask for the sources of the workloads that a restore is about to create.
func Remind(ctx context.Context, s *client.Session, steps []*plan.Step) error {
	var reminders []reminder
	for _, st := range steps {
		isNewService := st.Result == plan.Created && st.Spec.Project != "" && st.Spec.Runtime == workload.RuntimeOCI
		if !isNewService || IsRecorded(s.App, st.Name()) {
			continue
		}

		if environment, err := workload.DecodeEnvironment(st.Environment); err == nil && len(environment.Files) > 0 {
			reminders = append(reminders, reminder{st.Key, digestText(st.Spec.ReleaseEnvironment()), time.Now()})
		}
	}
	if len(reminders) == 0 {
		return nil
	}

	isHere, err := IsHere(s)
	if isHere {
		_, err = remindStep.Call(ctx, s.App, reminders)
	}
	return err
}

var remindStep = client.RootStep[[]reminder, client.Nothing]{
	Name: "remind-of-copies",
	Run: func(_ context.Context, a *client.App, reminders []reminder) (client.Nothing, error) {
		return client.Nothing{}, hostOf(a).putReminders(reminders)
	},
}

func (h host) putReminders(reminders []reminder) error {
	if err := os.MkdirAll(h.directory, 0o711); err != nil {
		return err
	}

	for _, r := range reminders {
		name := client.NameOf(r.Key)
		if !workload.ValidName(name) {
			return errors.New("a reminder needs the name of its workload")
		}
		if err := writeIfChanged(h.path(name, suffixReminder), r, 0o600, safepath.WriteFile); err != nil {
			return err
		}
	}
	return nil
}

func hasReminder(a *client.App, name string) bool {
	_, err := os.Lstat(hostOf(a).path(name, suffixReminder))
	return err == nil && MayBeHost(a)
}

// remind raises the alarm of a reminder, or removes a reminder that no longer applies.
func (h host) remind(s *client.Session, name string, now time.Time) error {
	path := h.path(name, suffixReminder)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // `up` has just removed it
	}
	if err != nil {
		return err
	}

	var r reminder
	if json.Unmarshal(text, &r) != nil || IsRecorded(h.app, name) {
		return removeFile(path)
	}

	stored, err := s.Get(r.Key)
	if err != nil {
		return err
	}

	specs := client.SpecsIn(stored)
	switch {
	case len(specs) == 0 && now.Sub(r.Since) > reminderWaits:
		return removeFile(path)
	case len(specs) != 1 || specs[0].IsBeingRestored():
		return nil
	case specs[0].RestoreID == 0 || digestText(specs[0].ReleaseEnvironment()) != r.Restored: // its files come from another machine
		return errors.Join(removeFile(path), note(s, r.Key, nil))
	}

	return note(s, r.Key, []api.EditProblem{{
		Text: fmt.Sprintf("%s has been restored, and gets no changes of its mounted files, because this host does not know their sources", name),
		Hint: "Run `colloid up -d` as root in the project's directory. If you deploy it from another machine, delete " + path + ".",
	}})
}

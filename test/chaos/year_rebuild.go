package chaos

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/test/chaos/judge"
)

// backupInterval stands for the five minutes between two backups.
const backupInterval = 20 * time.Second

// These scripts run on the vault. Together they take away the packs that were added between the first two, for a while.
const (
	listPacksScript   = `cd /home/admin; find backups/data -type f >packs-$1`
	hidePacksScript   = `cd /home/admin; grep -vFxf packs-before packs-after | tar -cf hidden.tar --remove-files -T -`
	returnPacksScript = `cd /home/admin; tar -xpf hidden.tar`
)

// loseAllHosts follows the guide to backups, with only the scheduled ones. The hosts are lost at most one interval after an
// upload has ended, and all writes from before that backup must survive. Half of the time a piece of its chain is gone too.
func (y *year) loseAllHosts() {
	y.operate(fmt.Sprintf("colloid cluster policy add backup 'every %v'", backupInterval))
	intact := y.awaitDifference()
	y.onVault(listPacksScript, "before")
	y.awaitDifference()
	y.onVault(listPacksScript, "after")
	newest := y.awaitDifference()
	known := y.listBackups()

	y.sleep(time.Duration(y.random.Int64N(int64(backupInterval))))
	y.note("the newest backup that is known to be complete began %.0f s ago", time.Since(newest.Time).Seconds())
	y.reinstallAll()
	defer y.clients.ignoreStatus.Store(false)

	command := "colloid cluster rebuild --yes"
	if y.random.IntN(2) == 0 {
		y.label += ", missing piece"
		newest = y.rebuildWithoutAPiece(command, known)
		y.judge.Check(judge.Effective, expect(!newest.Time.Before(intact.Time), "backup %s was offered, but %s is newer", newest.ID, intact.ID))
		command += " --from " + newest.ID
	}

	y.judge.Forgive(newest.Time.Truncate(backupInterval))
	y.operate(command)
	y.useNewCluster()
}

// reinstallAll loses all hosts, and returns the cluster file to the default interval of backups. A new cluster cannot know that
// it should serve the shop, so the judge ignores the status until the caller resets ignoreStatus.
func (y *year) reinstallAll() {
	y.powerOffAll()
	for _, h := range y.hosts {
		y.reinstall(h)
	}

	y.clients.ignoreStatus.Store(true)
	y.prepare(`sed -i '/^[[:space:]]*every /d' colloid.cluster`)
}

// useNewCluster points the operators and the clients at a rebuilt cluster, which must serve the shop.
func (y *year) useNewCluster() {
	y.shareClusterFile()
	y.trustCluster()
	y.judge.Check(judge.Effective, y.poll(func() error {
		failing := y.judge.Failing()
		return expect(len(failing) == 0, "the backup was restored, but requests for %v fail", failing)
	}))
}

var offerPattern = regexp.MustCompile(`with --from (\w+)`)

// rebuildWithoutAPiece runs a command that must fail, and returns the backup that it offers instead.
func (y *year) rebuildWithoutAPiece(command string, known []api.Backup) api.Backup {
	y.note("the vault loses a piece of the newest backup's chain")
	y.onVault(hidePacksScript)
	err := y.attempt(command)
	y.onVault(returnPacksScript) // or the weekly check would raise an alarm for ever

	offer := offerPattern.FindStringSubmatch(fmt.Sprint(err))
	at := slices.IndexFunc(known, func(b api.Backup) bool { return offer != nil && b.ID == offer[1] })
	y.must(expect(at >= 0, "the rebuild offers no intact backup: %v", err))
	return known[at]
}

func (y *year) onVault(script string, arguments ...string) {
	_, err := y.vault.Run(y.ctx, fmt.Sprintf("set -- %s; %s", strings.Join(arguments, " "), script))
	y.must(err)
}

// awaitDifference returns a scheduled backup that begins after the call, and stores a difference.
func (y *year) awaitDifference() (newest api.Backup) {
	began := time.Now()
	y.await(func() error {
		isNew := func(h api.BackupHost) bool { return h.Last.After(began) }
		if !slices.ContainsFunc(y.currentStatus().Backups, isNew) {
			return errors.New("no backup has begun and ended")
		}

		newest = y.listBackups()[0]
		isDifference := !newest.Full && !newest.Requested && newest.HasIntact("shop")
		return expect(isDifference && newest.Time.After(began), "the newest backup is %+v", newest)
	})

	y.note("backup %s took %.0f s", newest.ID, newest.Finished.Sub(newest.Time).Seconds())
	return newest
}

func (y *year) listBackups() (backups []api.Backup) {
	y.must(json.Unmarshal([]byte(y.prepare("colloid backups ls -o json")), &backups))
	return backups
}

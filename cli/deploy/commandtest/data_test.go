package commandtest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/ipc/volumepb"
)

const (
	database = "stateful.shop-db"
	down     = "down -f FILE"
)

// withVolume returns a laptop whose cluster has deployed a service with the VOLUME /data.
func withVolume(t *testing.T, settings string) *laptop {
	l := newLaptop(t)
	l.Runnerd.Volumes = []string{"/data"}
	l.must(up, service("db", settings))
	return l
}

// expectVolumes compares a workload's volumes with a list such as "NAME:PATH NAME:PATH".
func (l *laptop) expectVolumes(key, want string) {
	l.t.Helper()
	var got []string
	for _, v := range l.Held(key).Volumes {
		got = append(got, v.Name+":"+v.MountPath)
	}
	if strings.Join(got, " ") != want {
		l.t.Errorf("%s mounts %q, want %s", key, got, want)
	}
}

// change replaces a stored workload with one that an earlier version, or another command, could have left.
func (l *laptop) change(key string, change func(*workload.Spec)) {
	spec := l.Held(key)
	l.Drop(key)
	l.holdChanged(key, spec, change)
}

func TestImageVolumeIsReplicatedAndStays(t *testing.T) {
	l := withVolume(t, "")
	l.expectVolumes(database, "shop-db-data:/data")
	if spec := l.Held(database); !spec.IsSync() || !spec.HasImplicitVolumes || len(spec.AnonymousVolumes()) > 0 {
		t.Errorf("the volume is not protected: %+v", spec)
	}
	l.run(up, service("db", "")).Expect(t, exit.OK, "shop-db unchanged\n")

	l.Runnerd.Volumes = []string{"/later"}
	l.Runnerd.Generation = "2"
	l.run(up+" --pull always", service("db", "")).ExpectError(t, exit.OK, "VOLUME /later stays on one host")
	l.expectVolumes(database, "shop-db-data:/data")

	// The group stays when the file's first volume comes and goes.
	for _, settings := range []string{"volumes: ['data:/other']", ""} {
		l.must(up+" --force", service("db", settings))
		if spec := l.Held(database); spec.Group != "shop-db-data" || len(spec.VolumesFromImage()) != 1 {
			t.Errorf("with %q, the service has %v in %s", settings, spec.Volumes, spec.Group)
		}
	}
}

func TestOnlyANewServiceWithOneContainerGetsAnImageVolume(t *testing.T) {
	for _, settings := range []string{"scale: 2", "deploy: {mode: global}", "tmpfs: [/data]", "deploy: {mode: replicated-job}"} {
		l := newLaptop(t)
		l.Runnerd.Volumes = []string{"/data"}
		l.must(apply, service("db", settings))
		if key := l.WorkloadKeys()[0]; len(l.Held(key).Volumes) > 0 {
			t.Errorf("with %s, %s has a volume", settings, key)
		}
	}

	// An earlier version has left this service's data on its host.
	l := newLaptop(t)
	l.must(up, service("db", ""))
	l.change("spread.shop-db", func(spec *workload.Spec) { spec.ImageVolumes = []string{"/data"} })
	l.Runnerd.Volumes = []string{"/data"}
	l.run(up, service("db", "")).Expect(t, exit.OK, "shop-db unchanged\n")

	l.Runnerd.Generation = "2"
	l.must(down, service("db", ""))
	l.must(up+" --pull always", service("db", ""))
	l.expectVolumes("spread.shop-db", "")
}

func TestImageVolumeGetsANameOfItsOwn(t *testing.T) {
	text := service("db", "volumes: ['db-data:/other']") + "volumes: {db-data: {}}"
	text = strings.Replace(text, "volumes: {data: {}}\n", "", 1)
	l := newLaptop(t)
	l.Runnerd.Volumes = []string{"/data"}
	l.must(up, text)
	l.expectVolumes(database, "shop-db-data:/other shop-db-data-2:/data")

	withVolume(t, "").run(up, text).ExpectError(t, exit.Usage, "has the data that shop-db keeps in its image's VOLUME /data")
}

func TestNamedVolumeTakesOverAnImageVolume(t *testing.T) {
	named := service("db", "volumes: ['data:/data']")
	shared := named + fmt.Sprintf("  tool: {image: '%s/a:1', tmpfs: [/data], volumes: ['data:/in']}", registry)

	l := withVolume(t, "")
	before := l.Held(database).InstanceDigest()
	l.must(up, named)
	if l.Held(database).InstanceDigest() != before {
		t.Error("naming the volume has restarted the service")
	}

	l.must(up, shared)
	l.run(up, shared).Expect(t, exit.OK, "shop-db unchanged\nshop-tool unchanged\n")
	l.expectVolumes(database, "shop-db-data:/data")
	l.expectVolumes("stateful.shop-tool", "shop-db-data:/in")
	if group := l.Held("stateful.shop-tool").Group; group != "shop-db-data" {
		t.Errorf("the other service is in the group %s", group)
	}

	// A deleted project finds that data too.
	l = newLaptop(t)
	l.Adjust = func(s *api.Status) { s.Volumes = append(s.Volumes, api.VolumeStatus{Name: "shop-db-data-0"}) }
	l.must(up, named)
	l.expectVolumes(database, "shop-db-data:/data")
}

func TestImageVolumeIsDroppedOnlyOnPurpose(t *testing.T) {
	l := withVolume(t, "")
	l.run("scale shop-db=2", "").ExpectError(t, exit.Usage, "`tmpfs: [/data]`")
	l.run(up+" --scale db=2", service("db", "")).ExpectError(t, exit.Usage, "`tmpfs: [/data]`")

	other := fmt.Sprintf("  web: {image: '%s/a:1', tmpfs: [/data], volumes: ['data:/media']}", registry)
	l.must(up, service("db", "")+other)
	l.run(up, service("db", "volumes: ['data:/media']")+other).ExpectError(t, exit.Usage, "cannot be merged", "`tmpfs: [/data]`")

	temporary := service("db", "tmpfs: [/data], scale: 2") + other
	l.run(up+" --force --yes", temporary).ExpectError(t, exit.Usage, "without its data in /data", "--accept drop-volume")
	l.run(apply+" --accept drop-volume", temporary).ExpectError(t, exit.Usage, "--accept drop-volume=shop-db-data")
	l.must(apply+" --accept drop-volume=shop-db-data", temporary)
	l.expectVolumes("spread.shop-db", "")
}

func TestRunDoesNotMountAnAnonymousVolume(t *testing.T) {
	for settings, volumes := range map[string]int{"": 0, "volumes: [/libs]": 0, "volumes: ['data:/app', /app/libs]": 2} {
		l := withVolume(t, settings)
		l.Runnerd.Generation = "the tag has moved"
		l.run("run --keep -f FILE db true", service("db", settings))

		job := l.Held(l.WorkloadKeys()[0])
		if !job.Job || len(job.Volumes) != volumes || job.ImageDigest != l.Held(database).ImageDigest {
			t.Errorf("with %q, the job is %+v", settings, job)
		}
	}
}

func TestDownDeletesAnImageVolume(t *testing.T) {
	for _, settings := range []string{"", "volumes: ['data:/data']", "volumes: ['data:/other']"} {
		l := withVolume(t, "")
		l.must(up, service("db", settings))
		l.run(down+" -v", service("db", settings)).ExpectError(t, exit.Usage, "all data and snapshots of shop-db-data-0")
	}
}

// publish moves the tag of the service's image to an image with some files.
func (l *laptop) publish(version string, files map[string]string) {
	l.Runnerd.Generation = version
	if l.Runnerd.Files == nil {
		l.Runnerd.Files = map[string]map[string]string{}
	}
	l.Runnerd.Files[fmt.Sprintf("sha256:%x", l.Runnerd.Digest(registry+"/postgres:1"))] = files
}

func TestOldFilesOfAnAnonymousVolume(t *testing.T) {
	const pull = up + " --pull always"
	text := service("db", "volumes: [/libs, /seed]")
	var emptied []string
	begin := func() *laptop {
		emptied = nil
		l := newLaptop(t)
		l.Volumed = func(_ string, q *volumepb.Request) []*volumepb.Summary {
			if q.Operation == volumepb.Operation_OPERATION_UNFILL {
				emptied = append(emptied, q.Volume)
			}
			return nil
		}

		l.Runnerd.Volumes = []string{"/data"}
		l.publish("1", map[string]string{"/libs": "old", "/seed": "same"})
		l.must(up, text)
		l.must(down, text)
		return l
	}

	l := begin()
	l.publish("2", map[string]string{"/libs": "old", "/seed": "same"})
	l.must(pull, text)

	l = begin()
	old := l.Held(database).ImageDigest
	l.publish("2", map[string]string{"/libs": "new", "/seed": "same"})
	l.run(pull, text).ExpectError(t, exit.Failed, "other files in /libs", "add -V", "--accept old-files", "previous release has been started")
	if spec := l.Held(database); spec.Replicas != 1 || spec.ImageDigest != old || !slices.Equal(l.Releases[0].Refused, []string{"old-files"}) {
		t.Errorf("the refusal has left %+v, and recorded %q", spec, l.Releases[0].Refused)
	}

	// The refusal has started the service, and must still stand.
	l.run(pull, text).ExpectError(t, exit.Usage, "other files in /libs")
	l.must(pull+" -V", text)
	if spec := l.Held(database); !slices.Equal(emptied, []string{"shop-db-libs"}) || spec.Replicas != 1 || spec.ImageDigest == old {
		t.Errorf("-V has emptied %q, and left %+v", emptied, spec)
	}

	emptied = nil
	l.must(up+" -V", text)
	l.must(up+" -V db", text)
	if !slices.Equal(emptied, []string{"shop-db-libs", "shop-db-seed"}) {
		t.Errorf("-V with the same image has emptied %q", emptied)
	}

	l = begin()
	l.publish("2", map[string]string{"/libs": "new"})
	l.must(pull+" --accept old-files", text)
	if len(emptied) > 0 {
		t.Errorf("--accept has emptied %q", emptied)
	}

	// An earlier version has not marked its volumes.
	l = begin()
	l.change(database, func(spec *workload.Spec) { spec.Volumes[0].Anonymous = workload.NotAnonymous })
	l.publish("2", map[string]string{"/libs": "new"})
	l.run(pull, text).ExpectError(t, exit.OK, "up -d -V db`")
}

func TestFailedSnapshotRefusesOnlyADeploy(t *testing.T) {
	l := withVolume(t, "")
	l.FailsSnapshots = true
	next := service("db", "user: '1'")
	for _, command := range []string{up, apply, up + " --force --yes"} {
		l.Writes = 0
		l.run(command, next).ExpectError(t, exit.Failed, "a snapshot has failed", "--accept no-snapshot", "nothing was written")
		if l.Writes > 0 {
			t.Errorf("%s has written", command)
		}
	}

	l.must(up+" --accept no-snapshot", next)
	for _, command := range []string{"rollback shop 1 --yes", "restart shop", "stop shop", down, up} {
		l.must(command, service("db", ""))
	}

	l.Adjust = func(s *api.Status) {
		for i := range s.Volumes {
			s.Volumes[i].State, s.Volumes[i].Serving = api.VolumeUnavailable, false
		}
	}
	l.run(up, next).ExpectError(t, exit.OK, "is unavailable")
}

func TestMissingExternalVolume(t *testing.T) {
	external := func(settings string) string {
		return strings.Replace(service("db", settings), "{data: {}}", "{data: {external: true}}", 1)
	}
	text := external("volumes: ['data:/data']")

	l := newLaptop(t)
	for _, flags := range []string{"", " --force --yes", " --start-empty"} {
		l.run(up+flags, text).ExpectError(t, exit.Usage, "the external volume data does not exist", "--accept new-volume")
	}
	l.must(up+" --accept new-volume", text)
	l.must(up, external("volumes: ['data:/data'], user: '1'"))
	newLaptop(t).must(up+" --await-import", text)
}

func TestRefusedUpStartsTheStoredRelease(t *testing.T) {
	tool := fmt.Sprintf("  tool: {image: '%s/a:1', profiles: [tools], tmpfs: [/data]}", registry)
	good, bad := service("db", "")+tool, service("db", "tmpfs: [/data]")+tool
	l := withVolume(t, "")
	l.must(up+" --profile tools", good)
	l.must(down, good)

	for _, flags := range []string{" --dry-run", " --no-start", " --scale db=2 --accept no-snapshot --no-start"} {
		l.run(up+flags, bad).ExpectError(t, exit.Usage)
		if l.Held(database).Replicas > 0 {
			t.Fatalf("up%s has started the service", flags)
		}
	}

	l.run(up, bad).ExpectError(t, exit.Failed, "--accept drop-volume", "previous release has been started")
	if l.Held(database).Replicas != 1 || l.Held("spread.shop-tool").Replicas != 0 || len(l.Releases[0].Refused) == 0 {
		t.Errorf("the wrong services run, or %q raises no alarm", l.Releases[0].Refused)
	}

	l.must(up, good)
	if refused := l.Releases[0].Refused; len(refused) > 0 {
		t.Errorf("the alarm about %q outlasts a deploy", refused)
	}
}

func TestANewServiceNeedsTheVolumesOfItsPinnedImage(t *testing.T) {
	pinned := func(digit string) string {
		return strings.Replace(service("db", ""), "postgres:1", "postgres:1@sha256:"+strings.Repeat(digit, 64), 1)
	}

	l := newLaptop(t)
	l.Runnerd.Volumes = []string{"/data"}
	l.Runnerd.LacksDigests = true
	l.run(up, pinned("a")).ExpectError(t, exit.Failed, "cannot read which VOLUMEs", "colloid images push", "nothing was written")
	if keys := l.WorkloadKeys(); len(keys) > 0 {
		t.Errorf("the cluster has got %s", keys)
	}

	l.Runnerd.LacksDigests = false
	l.must(up, pinned("a"))
	l.expectVolumes(database, "shop-db-data:/data")

	// An update gets no further volume, so it needs no registry.
	l.Runnerd.LacksDigests = true
	l.must(up, pinned("b"))
	l.expectVolumes(database, "shop-db-data:/data")
}

func TestAnotherProjectGetsNoEmptyVolumeUnderAnAlias(t *testing.T) {
	backup := func(volume string) string {
		return fmt.Sprintf("name: backup\nservices: {tool: {image: '%s/a:1', tmpfs: [/data], volumes: ['in:/in']}}\nvolumes: {in: {%s}}", registry, volume)
	}

	l := withVolume(t, "")
	named := service("db", "volumes: ['data:/data']")
	l.run(up, named).ExpectError(t, exit.OK, "the volume shop-data gets the data of shop-db-data")

	for _, volume := range []string{"name: shop_data", "name: shop_data, external: true"} {
		l.run(up, backup(volume)).ExpectError(t, exit.Usage, "project shop keeps the volume shop-data", "{in: {name: shop-db-data}}")
	}

	l.must(up, backup("name: shop-db-data"))
	l.expectVolumes("stateful.backup-tool", "shop-db-data:/in")
	if group := l.Held("stateful.backup-tool").Group; group != "shop-db-data" {
		t.Errorf("the other project is in the group %s", group)
	}
	l.run(up, named).Expect(t, exit.OK, "shop-db unchanged\n")
}

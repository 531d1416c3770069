package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

var (
	realMiB   = flag.Int("mib", 8192, "data in the volume for real-size, in MiB")
	realFiles = flag.Int("files", 1_000_000, "files in the volume for real-size; each takes 4 KiB of the data")
)

const (
	realProject = `name: site
services:
  app:
    image: localhost/box:1
    command: [/bin/sleep, "987654"]
    stop_signal: SIGKILL
    volumes: ["data:/data"]
volumes: {data: {}}
`
	boxImageScript = `mkdir -p box/bin; cp /bin/busybox box/bin
for name in sh sleep head base64 sync mkdir seq cat df find wc md5sum; do ln -s busybox box/bin/$name; done
container=$(buildah from scratch); buildah add -q $container box /; buildah commit -q --rm $container localhost/box:1
colloid images push localhost/box:1`

	// smallFilesScript takes the number of directories and of the files in each. A file fills most of one block.
	smallFilesScript = `for directory in $(seq %d); do
	mkdir $directory; text=$(head -c 2900 /dev/urandom | base64)
	for file in $(seq %d); do echo "$file $text" >$directory/$file; done
done`

	// countersScript prints a host's received bytes and used disk space, and its daemons' CPU ticks, reads and peak memory.
	countersScript = `lan=$(ip -o route get ${SSH_CLIENT%% *} | sed 's/.* dev \([^ ]*\).*/\1/')
awk -v lan=$lan: '$1 == lan {print "traffic", $2}' /proc/net/dev
du -sB1 /var/lib/colloid/blockd/groups/* /var/lib/colloid/volumed 2>/dev/null | awk '{print "disk", $1}'
for p in /proc/[0-9]*; do
	read name <$p/comm || continue
	case $name in meshd|runnerd|blockd|mountd|volumed|*backup*) ;; *) continue ;; esac
	awk '{print "cpu", $14 + $15 + $16 + $17}' $p/stat || continue
	awk -v name=$name '/VmHWM/ {print "peak_" name, $2}' $p/status || continue
	awk -v name=$name '/rchar/ {print "read_" name, $2}' $p/io || continue
done 2>/dev/null`
)

// site is one project on three hosts with systemd. A fourth host stores its backups.
type site struct {
	ctx      context.Context
	machines *cluster.Hosts
	hosts    []*cluster.Host
	results  samples
}

// measureRealSize takes a volume through its life, and compares its operations with those of the same volume when it was empty.
func measureRealSize(ctx context.Context, binaries string, results samples) {
	machines := must(cluster.StartHosts(ctx, cluster.HostsOptions{Name: "colloid-bench", Hosts: 4, Binaries: must(filepath.Abs(binaries))}))
	defer machines.Close()

	s := &site{ctx: ctx, machines: machines, hosts: machines.All[:3], results: results}
	s.deploy()
	s.operate("empty")
	dataMiB := s.ingest()
	s.operate("full")

	for _, operation := range []string{"snapshot", "rollback", "failover"} {
		empty := results.median("real_empty_" + operation + "_s")
		reportTarget("real_"+operation+"_s", results.median("real_full_"+operation+"_s"), max(1.5*empty, empty+1))
	}

	s.backUp(dataMiB)
	s.rebuild()
}

func reportTarget(name string, value, limit float64) {
	report(name, value)
	fmt.Printf("the target for %s is at most %.2f; reached: %t\n", name, limit, value <= limit)
}

func (s *site) shell(script string, arguments ...string) string {
	result := must(s.machines.Shell(s.ctx, script, arguments...))
	if result.Exit != 0 {
		log.Panicf("%s\n%s: exit status %d: %s%s", s.machines.Diagnose(30), script, result.Exit, result.Output, result.Errors)
	}
	return strings.TrimSpace(result.Output)
}

func (s *site) inVolume(script string) string {
	return s.shell(`colloid exec site-app -- /bin/sh -ec "cd /data; $1"`, script)
}

func (s *site) installBackupKey() {
	for _, h := range s.hosts {
		s.shell(`ssh "root@$1" 'cat >/etc/backup.key; sync' <id`, h.Name)
	}
}

func (s *site) deploy() {
	// The packages are built in the module of the working directory, and the benchmarks are a module of their own.
	previous := must(os.Getwd())
	check(os.Chdir(filepath.Dir(must(testenv.ModuleRoot()))))
	check(s.machines.ProvidePackages(s.ctx, ""))
	check(os.Chdir(previous))

	check(os.WriteFile(filepath.Join(s.machines.Home(), "compose.yaml"), []byte(realProject), 0o644))
	s.installBackupKey()

	s.shell("colloid init root@host1; colloid cells add root@host2 root@host3")
	s.shell(boxImageScript)
	s.shell("colloid apply --wait")
}

// awaitOwner returns the host on which the container runs.
func (s *site) awaitOwner() (owner *cluster.Host) {
	check(cluster.WaitFor(s.ctx, 10*time.Minute, "the container", func(ctx context.Context) error {
		for _, owner = range s.running() {
			if _, err := owner.Run(ctx, "grep -qsa '^/bin/sleep.98765[4]' /proc/[0-9]*/cmdline"); err == nil {
				return nil
			}
		}
		return os.ErrNotExist
	}))
	return owner
}

func (s *site) awaitHealth() {
	s.shell(`timeout 900 sh -c 'until colloid volumes | grep -q "sync  *ok" && colloid exec site-app -- /bin/sync; do sleep 1; done'`)
}

func (s *site) running() []*cluster.Host {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(h *cluster.Host) bool { return h.State() != "running" })
}

// counters returns the sums of countersScript's lines, for each running host.
func (s *site) counters() map[*cluster.Host]map[string]float64 {
	all := map[*cluster.Host]map[string]float64{}
	for _, h := range s.running() {
		all[h] = map[string]float64{}
		for line := range strings.Lines(must(h.Run(s.ctx, countersScript))) {
			name, _, _ := strings.Cut(line, " ")
			all[h][name] += number(` (\S+)`, line)
		}
	}
	return all
}

// measure records what some work costs the hosts together, and each daemon's highest peak of memory since its start.
func (s *site) measure(name string, work func()) {
	before := s.counters()
	duration := seconds(work)

	const ticksPerSecond = 100
	costs := map[string]float64{"s": duration}
	for h, after := range s.counters() {
		growth := func(counter string) float64 { return after[counter] - before[h][counter] }
		costs["cpu_s"] += growth("cpu") / ticksPerSecond
		costs["traffic_mib"] += growth("traffic") / (1 << 20)
		costs["read_mib"] += growth("read_blockd") / (1 << 20)
		costs["disk_per_host_mib"] = max(costs["disk_per_host_mib"], growth("disk")/(1<<20))

		for counter, kib := range after {
			if strings.HasPrefix(counter, "peak_") {
				costs[counter+"_mib"] = max(costs[counter+"_mib"], kib/1024)
			}
		}
	}

	log.Printf("%s: %.1f s; all costs: %v", name, duration, costs)
	for cost, value := range costs {
		s.results.add("real_"+name+"_"+cost, value)
	}
}

// operate measures the operations whose cost must not depend on the number of files.
func (s *site) operate(size string) {
	for range *rounds {
		var snapshot string
		s.awaitHealth()
		s.inVolume("echo good >note")
		s.measure(size+"_snapshot", func() { snapshot = strings.Fields(s.shell("colloid volumes snapshot site-app"))[0] })

		s.inVolume("echo bad >note")
		s.measure(size+"_rollback", func() {
			s.shell(`colloid volumes restore site-app "$1" --yes`, snapshot)
			s.awaitOwner()
		})

		s.awaitHealth()
		s.inVolume(`test "$(cat note)" = good`)
		time.Sleep(*period) // the failure detector is slower for a cell that has just joined

		owner := s.awaitOwner()
		s.measure(size+"_failover", func() {
			check(owner.PowerOff())
			s.awaitOwner()
		})
		check(owner.PowerOn(s.ctx))
	}

	s.awaitHealth()
}

// ingest fills the volume, and returns by how many MiB its used blocks have grown.
func (s *site) ingest() float64 {
	const filesPerDirectory, fileSize = 1000, 4096
	usedMiB := func() float64 { return number(`\n\S+\s+\d+\s+(\d+)`, s.inVolume("df -k .")) / 1024 }

	before := usedMiB()
	s.measure("ingest", func() {
		s.inVolume(fmt.Sprintf(smallFilesScript, *realFiles/filesPerDirectory, filesPerDirectory))
		s.inVolume(fmt.Sprintf("head -c %d /dev/urandom >large; sync", max(0, *realMiB<<20-*realFiles*fileSize)))
		s.shell("colloid volumes snapshot site-app")
		s.awaitHealth()
	})

	dataMiB := usedMiB() - before
	report("real_data_mib", dataMiB)
	report("real_cpu_s_per_gib", s.results.median("real_ingest_cpu_s")/dataMiB*1024)
	reportTarget("real_disk_per_data", s.results.median("real_ingest_disk_per_host_mib")/dataMiB, 1.1)
	reportTarget("real_traffic_per_data", s.results.median("real_ingest_traffic_mib")/dataMiB, 2.2)
	return dataMiB
}

func (s *site) backUp(dataMiB float64) {
	vault := s.machines.All[3]
	hostKey := must(vault.Run(s.ctx, "cut -d' ' -f1,2 /etc/ssh/ssh_host_ed25519_key.pub"))
	s.measure("first_backup", func() {
		s.shell(`colloid cluster policy add backup "destination sftp:admin@$1:/home/admin/backups" 'password bench' `+
			`'ssh_key /etc/backup.key' "ssh_host_key $2"; colloid backups now`, vault.Address.String(), hostKey)
	})

	s.inVolume("echo later >note")
	s.measure("next_backup", func() { s.shell("colloid backups now") })
	s.inVolume("echo tomorrow >note")
	s.measure("daily_backup", func() { s.shell("colloid backups now --full") })

	// A month has one backup of everything.
	const days = 30
	read := s.results.median("real_first_backup_read_mib") + (days-1)*s.results.median("real_daily_backup_read_mib")
	reportTarget("real_daily_read_percent", 100*read/days/dataMiB, 5)
}

func (s *site) rebuild() {
	const fingerprint = "find . -type f | wc -l; cat note large 1/* | md5sum"
	want := s.inVolume(fingerprint)

	for _, h := range s.hosts {
		check(h.PowerOff())
	}
	for _, h := range s.hosts {
		check(h.Replace(s.ctx))
	}
	s.installBackupKey()

	s.measure("rebuild", func() { s.shell("colloid cluster rebuild --yes") })
	if got := s.inVolume(fingerprint); got != want {
		log.Panicf("the rebuilt volume has %q, want %q", got, want)
	}
}

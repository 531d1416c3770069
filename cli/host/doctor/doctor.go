// Package doctor checks whether a host is fit to run a cell. It changes nothing.
package doctor

import (
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/cli/host/requirements"
	"colloid.net/internal/hostaccess"
)

// Levels of a Finding.
const (
	OK   = "ok"
	Warn = "warn" // a feature may be degraded, or the check could not be made
	Fail = "fail" // the cell or its containers will not work
)

// Finding is the result of one check. Fix is set unless Level is OK.
type Finding struct {
	Check string `json:"check"`
	Level string `json:"level"`
	Text  string `json:"text"`
	Fix   string `json:"fix,omitempty"`
}

// Result returns a failure with fix if err is not nil, and otherwise a success with text.
func Result(check, text string, err error, fix string) Finding {
	if err != nil {
		return Finding{check, Fail, err.Error(), fix}
	}
	return Finding{check, OK, text, ""}
}

// Print writes findings as a table.
func Print(w io.Writer, findings []Finding) {
	indent := "\n" + strings.Repeat(" ", 16)
	for _, f := range findings {
		if f.Fix != "" {
			f.Text += "\nfix: " + f.Fix
		}
		fmt.Fprintf(w, "%-5s %-9s %s\n", f.Level, f.Check, strings.ReplaceAll(f.Text, "\n", indent))
	}
}

// Host describes what to check.
type Host struct {
	Files     fs.FS      // the root file system
	Directory string     // the state directory, which need not exist
	Address   netip.Addr // the bind address, or zero for all
	Port      uint16     // the mesh port
	Running   bool       // a cell is running, so Port is rightly in use

	MountPolicy string // the absolute path of mountd's policy
	Mounts      hostaccess.Mounts
}

// report adds a finding to the current check.
type report func(level, text, fix string)

func (add report) all(problems []requirements.Problem) {
	for _, p := range problems {
		level := Warn
		if p.IsFatal {
			level = Fail
		}
		add(level, p.Text, p.Fix)
	}
}

// Check runs all checks.
func (h Host) Check() (findings []Finding) {
	for _, c := range []struct {
		name string
		run  func(report) (summary string)
	}{
		{"kernel", h.kernel}, {"cgroups", h.cgroups}, {"firewall", h.firewall}, {"peers", h.peers},
		{"mtu", h.mtu}, {"port", h.port}, {"disk", h.disk}, {"dm-crypt", h.encryption}, {"volumes", h.syncVolumes},
	} {
		before := len(findings)
		summary := c.run(func(level, text, fix string) { findings = append(findings, Finding{c.name, level, text, fix}) })
		if len(findings) == before && summary != "" {
			findings = append(findings, Finding{c.name, OK, summary, ""})
		}
	}

	return findings
}

// text returns the content of a kernel file, or "" if it is missing.
func (h Host) text(path string) string {
	content, _ := fs.ReadFile(h.Files, path)
	return strings.TrimSpace(string(content))
}

func (h Host) kernel(add report) string {
	host := requirements.Local(h.Files)
	add.all(host.Kernel())
	h.checkFeatures(add)
	h.checkAppArmor(add)

	// The probe cannot see this setting as root.
	if h.text("proc/sys/kernel/io_uring_disabled") == "1" && unix.Geteuid() == 0 {
		add(Warn, "io_uring is disabled for unprivileged users, so meshd uses epoll", "optional: sysctl -w kernel.io_uring_disabled=0")
	}
	if h.text("proc/sys/net/ipv6/conf/default/disable_ipv6") != "0" {
		add(Warn, "IPv6 is disabled, so the cluster network is limited to direct IPv4 paths",
			"sysctl -w net.ipv6.conf.default.disable_ipv6=0, and remove ipv6.disable from the kernel command line")
	}

	return "Linux " + host.Release()
}

// checkAppArmor needs root, who alone can list the profiles.
func (h Host) checkAppArmor(add report) {
	profiles := h.text("sys/kernel/security/apparmor/profiles")
	if profiles != "" && !strings.Contains("\n"+profiles, "\ncolloid-container (") {
		add(Warn, "the AppArmor profile colloid-container is not loaded, so the host's profiles also confine the programs "+
			"with the same paths in containers", "apparmor_parser --replace /etc/apparmor.d/colloid-container, and restart those containers")
	}
}

var allowsUnlimited = regexp.MustCompile(`(?m)^\s*allow_unlimited\s+true\b`)

func (h Host) cgroups(add report) string {
	policy := filepath.Join(filepath.Dir(h.MountPolicy), "runnerd.policy")
	isOptional := allowsUnlimited.MatchString(h.text(strings.TrimPrefix(policy, "/")))

	add.all(requirements.Local(h.Files).Cgroups(isOptional))
	return "v2 with cpu, memory and pids"
}

const (
	meshMTU   = 1200 + 8 + 40 // a mesh datagram in UDP and IPv6
	tunnelMTU = 1280 + 80     // the smallest IPv6 MTU inside WireGuard
)

func (h Host) mtu(add report) string {
	var checked []string
	links, _ := fs.ReadDir(h.Files, "sys/class/net")
	for _, link := range links {
		name, path := link.Name(), "sys/class/net/"+link.Name()
		mtu, err := strconv.Atoi(h.text(path + "/mtu"))
		_, noMaster := fs.Stat(h.Files, path+"/master")
		isPort := noMaster == nil // of a bridge or bond

		ignored := isPort || name == "lo" || strings.HasPrefix(name, "colloid")
		if err != nil || ignored || h.text(path+"/operstate") == "down" {
			continue
		}

		checked = append(checked, fmt.Sprint(name, " ", mtu))
		fix := fmt.Sprintf("if cells reach each other over it, raise its MTU to at least %d", tunnelMTU)
		if mtu < meshMTU {
			add(Warn, fmt.Sprintf("%s has MTU %d, too small for mesh datagrams", name, mtu), fix)
		} else if mtu < tunnelMTU {
			add(Warn, fmt.Sprintf("%s has MTU %d, so cluster network packets are fragmented", name, mtu), fix)
		}
	}

	return strings.Join(checked, ", ")
}

func (h Host) port(add report) string {
	probe, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(h.Address, 0)))
	if err != nil {
		add(Fail, err.Error(), "set bind in colloid.conf to an address of this host")
		return ""
	}

	probe.Close()
	if h.Running {
		return "the cell is running"
	}

	if conn, err := net.ListenUDP("udp", &net.UDPAddr{Port: int(h.Port)}); err != nil {
		add(Fail, err.Error(), fmt.Sprintf("stop the process shown by `ss -ulpn sport = %d`, or set bind in colloid.conf", h.Port))
	} else {
		conn.Close()
	}

	return fmt.Sprintf("UDP %d is free", h.Port)
}

func (h Host) disk(add report) string {
	path, stat := fileSystemOf(h.Directory)
	free := stat.Bavail * uint64(stat.Bsize) >> 20
	summary := fmt.Sprintf("%d MiB free in %s", free, path)
	mount := "mount an ext4, XFS or Btrfs file system at " + h.Directory
	switch {
	case stat.Flags&unix.ST_RDONLY != 0:
		add(Fail, path+" is read-only", mount)
	case free < 100:
		add(Fail, "only "+summary, "free some space, or "+mount)
	case free < 1024:
		add(Warn, "only "+summary, "free some space, or "+mount)
	}

	switch stat.Type {
	case unix.TMPFS_MAGIC:
		add(Warn, path+" is in memory, so a reboot loses volumes and membership", mount)
	case unix.NFS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC:
		add(Warn, path+" is on a file system that cannot store container layers", mount)
	}

	return summary
}

// fileSystemOf describes the file system of a path, or of its nearest parent that exists.
func fileSystemOf(path string) (existing string, stat unix.Statfs_t) {
	for unix.Statfs(path, &stat) != nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
	}
	return path, stat
}

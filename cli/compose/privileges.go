package compose

import (
	"strings"

	"colloid.net/internal/workload"
)

const useProcess = "run a program that needs the host's privileges as a native `process` workload"

// privileges translates cap_add and security_opt. Many files ask for more than their programs use, so a privilege that no
// container can have is dropped. The network capabilities are refused instead: a VPN or a firewall can start without them,
// and then protects nothing.
func (s *service) privileges() {
	var added, dropped []string
	drop := func(key, name string) {
		s.warn(key, "%s is dropped, because Colloid never grants it; the service fails if it really needs that", name)
		dropped = append(dropped, name)
	}

	for _, written := range s.CapAdd {
		switch name := strings.TrimPrefix(strings.ToUpper(written), "CAP_"); {
		case listed("NET_ADMIN NET_RAW ALL", name):
			s.fail("cap_add", "containers cannot change their network or send raw packets; remove `- %s` if the service works "+
				"without that, and run a VPN, firewall or DHCP server on the host", written)
		case name == "MKNOD":
			s.warn("cap_add", "containers cannot create device nodes, even with MKNOD; list the device under `devices`")
			added = append(added, name)
		case workload.IsNeverGranted(name):
			drop("cap_add", name)
		default:
			added = append(added, name)
		}
	}

	for _, written := range s.SecurityOpt {
		switch name := strings.Replace(written, "=", ":", 1); {
		case listed("no-new-privileges no-new-privileges:true", name): // every container has it
		case listed("seccomp:unconfined apparmor:unconfined systempaths:unconfined label:disable no-new-privileges:false", name):
			drop("security_opt", name)
		default:
			s.fail("security_opt", "%s is not supported, because only the host configures the sandbox; remove it", written)
		}
	}

	s.putIf(len(added) > 0, "cap_add", "cap_add", added...)
	s.putIf(len(dropped) > 0, "cap_add", "dropped", dropped...)
}

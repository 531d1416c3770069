package gwd

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/gwpb"
)

// Covers: F116, F123.
func TestHostileMeshdClaimsOnlyAdmittedAddresses(t *testing.T) {
	testenv.EnterNamespace(t)

	script := "ip link add eth0 up type veth peer name eth1; ip link set eth1 up; ip address add 10.0.0.241/24 dev eth0"
	if output, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	p := &helper.Process{Directory: t.TempDir()}
	p.Policy.Path = filepath.Join(p.Directory, "gwd.policy")
	if err := p.Open(); err != nil {
		t.Fatal(err)
	}
	defer p.Close()

	claimed := func(policy string, addresses ...string) (claimed []string) {
		os.WriteFile(p.Policy.Path, []byte(policy), 0o644)
		d, lease := New(p), new(gwpb.Lease)
		for _, a := range addresses {
			lease.Vips = append(lease.Vips, &gwpb.VIP{Address: a, L2: true, L3: true, Claim: true})
		}

		p.Do(func() {
			d.renew(lease)
			<-p.Writer.Flushed()
			d.update()
			d.timer.Stop()
			d.uplinks["eth0"].socket.Close()
			for address, v := range d.vips {
				if v.claim != nil {
					claimed = append(claimed, address.String())
				}
			}
		})

		return claimed
	}

	const policy = "interface eth0; pool 10.0.0.240/28; pool 10.9.0.0/28"
	want := []string{"10.0.0.242"}
	got := claimed(policy, "10.0.0.1", "10.0.0.241", "10.0.0.242", "10.0.0.255", "10.9.0.1", "::ffff:10.0.0.243", "::")
	if !slices.Equal(got, want) {
		t.Errorf("claimed %v, want %v", got, want)
	}
	if got := claimed("typo", "10.0.0.242", "10.0.0.243"); !slices.Equal(got, want) {
		t.Errorf("claimed %v after a restart with an invalid policy, want %v", got, want)
	}
	if got := claimed(policy, "10.0.0.242", "nonsense"); got != nil {
		t.Errorf("claimed %v from a malformed lease", got)
	}
}

package chaos

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"colloid.net/ipc/api"
)

// postgres is a PostgreSQL server at the operator's address.
type postgres struct {
	*run
	bin, data string
}

// nobody is the user and group of the server, which refuses to run as root.
const nobody = 65534

func (p postgres) url() string { return fmt.Sprintf("postgres://lab@%s/postgres", p.Operator()) }

func (p postgres) command(name string, arguments ...string) *exec.Cmd {
	command := exec.Command(filepath.Join(p.bin, name), arguments...)
	command.Dir, command.Env = p.data, []string{"PGDATA=" + p.data}
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	return command
}

func (p postgres) output(name string, arguments ...string) (text []byte, err error) {
	err = p.Outside(func() (err error) { text, err = p.command(name, arguments...).CombinedOutput(); return err })
	return text, expect(err == nil, "%s: %v: %s", name, err, text)
}

// serve starts the server. crash stops it without a checkpoint.
func (p postgres) serve() (crash func() error) {
	server := p.command("postgres", "-h", p.Operator().String(), "-k", "", "-F")
	p.inject("start PostgreSQL", func() error { return p.Outside(server.Start) })
	crash = sync.OnceValue(func() error { return errors.Join(server.Process.Signal(syscall.SIGQUIT), server.Wait()) })
	p.cleanup = append(p.cleanup, func() { _ = crash() })
	return crash
}

// current holds if the mirror has exactly the ledger's changes.
func (p postgres) current() error {
	entries, err := p.ledger()
	var want strings.Builder
	for _, e := range entries {
		fmt.Fprintln(&want, e.Hash)
	}

	got, failure := p.output("psql", "-XAt", "-d", p.url(),
		"-c", "SELECT hash FROM colloid_ledger WHERE chain = 'change' ORDER BY number")
	p.result.Measurements["ledger_changes"] = int64(len(entries))
	return errors.Join(err, failure, expect(len(got) > 0 && string(got) == want.String(),
		"%d rows differ from %d entries", strings.Count(string(got), "\n"), len(entries)))
}

func mirrorOutage(r *run) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // Debian keeps it out of PATH
	if path, err := exec.LookPath("initdb"); err == nil {
		found = append(found, path)
	}

	r.need(len(found) > 0, "PostgreSQL")
	r.startControlled()
	p := postgres{r, filepath.Dir(found[0]), filepath.Join(r.Directory, "postgres")}
	r.must(os.Mkdir(p.data, 0o700), os.Chown(p.data, nobody, nobody))
	_, err := p.output("initdb", "--username=lab", "--no-sync")
	r.must(err, os.WriteFile(filepath.Join(p.data, "pg_hba.conf"), []byte("host all lab samenet trust\n"), 0o600))

	crash := p.serve()
	for i, cell := range r.Cells {
		r.must(r.WriteHelperPolicy(i, "controld", fmt.Sprintf("%smirror %q\n", cell.ControlPolicy(), p.url())))
	}

	alarm := func(want bool) condition {
		return r.reports(func(s *api.Status) error {
			return expect(strings.Contains(fmt.Sprint(s.Alarms), "mirror") == want, "the alarms are %v", s.Alarms)
		}, r.Cells...)
	}

	r.deploy(3)
	r.await(p.current, alarm(false))
	check := r.undisturbed(r.Cells...)

	r.inject("crash PostgreSQL", crash)
	r.eventually("the outage raises an alarm", alarm(true))
	r.elapsed("detection")
	for _, cell := range r.Cells {
		err = errors.Join(err, r.prints(cell, 0, "", r.writing(cell.Name)...)())
	}

	r.check("writes do not need the mirror", err)
	p.serve()
	r.eventually("the mirror catches up", p.current, alarm(false))
	r.elapsed("recovery")
	check()
}

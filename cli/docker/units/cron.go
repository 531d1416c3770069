package units

import (
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strings"
)

// CronCalls returns the calls of Docker and Compose in the crontabs of a system, and in the scripts that those name. top is the system's
// root directory. It skips what it cannot read or resolve.
func CronCalls(top string) (all []Call) {
	all = crontabCalls(filepath.Join(top, "etc/crontab"), "")
	for _, path := range filesIn(top, "etc/cron.d") {
		all = append(all, crontabCalls(path, "")...)
	}
	for _, path := range filesIn(top, "var/spool/cron", "var/spool/cron/crontabs") {
		all = append(all, crontabCalls(path, filepath.Base(path))...)
	}

	for _, path := range filesIn(top, "etc/cron.hourly", "etc/cron.daily", "etc/cron.weekly", "etc/cron.monthly") {
		s := cronShell("root", nil)
		all = append(all, s.follow(path, "", s.variables)...)
	}
	return all
}

// leftovers matches the names of the copies that editors and packages leave, and that no cron runs.
var leftovers = regexp.MustCompile(`^\.|~$|\.(bak|disabled|dpkg-\w+|rpm\w+|swp)$`)

func filesIn(top string, directories ...string) (paths []string) {
	for _, directory := range directories {
		entries, _ := os.ReadDir(filepath.Join(top, directory)) // each cron has only some of them
		for _, entry := range entries {
			if !leftovers.MatchString(entry.Name()) {
				paths = append(paths, filepath.Join(top, directory, entry.Name()))
			}
		}
	}
	return paths
}

func cronShell(account string, settings map[string]string) *shell {
	variables := map[string]string{"HOME": "/", "PATH": "/usr/local/sbin:/usr/local/bin"}
	if u, err := user.Lookup(account); err == nil {
		variables["HOME"] = u.HomeDir
	}

	maps.Copy(variables, settings)
	return &shell{isCron: true, directory: variables["HOME"], variables: variables}
}

var (
	cronSetting = regexp.MustCompile(`^\s*(\w+)\s*=\s*["']?(.*?)["']?\s*$`)
	// cronJob matches a line's command, which ends at the first % without a backslash.
	cronJob = regexp.MustCompile(`^\s*(?:@\w+\s+|[\d*~-]\S*\s+(?:\S+\s+){4})((?:\\.|[^%])*)`)
	// cronAccount matches the name before the command in the system's crontabs.
	cronAccount = regexp.MustCompile(`^(\S+)\s+(.*)`)
)

// crontabCalls reads the crontab of an account, or one of the system if owner is "".
func crontabCalls(path, owner string) (all []Call) {
	settings, work := map[string]string{}, 0
	for i, line := range strings.Split(readText(path), "\n") {
		if setting := cronSetting.FindStringSubmatch(line); setting != nil {
			settings[setting[1]] = setting[2]
		}

		job := cronJob.FindStringSubmatch(line)
		if job == nil {
			continue
		}

		account, command := owner, job[1]
		if named := cronAccount.FindStringSubmatch(command); named != nil && owner == "" {
			account, command = named[1], named[2]
		}

		s := cronShell(account, settings)
		s.script, s.work = path, &work
		all = append(all, s.calls(command, i+1)...)
	}
	return all
}

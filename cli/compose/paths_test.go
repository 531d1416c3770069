package compose

import (
	"regexp"
	"strings"
	"testing"
)

func TestEachPrintedLineGivesAPathItsMeaning(t *testing.T) {
	const project = `services: {tv: {image: a, volumes: ["/opt/appdata/tv:/config", "/opt/appdata/db:/db", "/srv/a, $$b]:/odd:ro"]}}` + "\n"
	_, _, problems := convert(t, project, nil)
	lines := regexp.MustCompile(`x-colloid: .*`).FindAllString(problems, -1)
	if len(lines) != 3 {
		t.Fatal(problems)
	}

	for i, want := range []string{
		"volume shop-opt-appdata-tv /config import=/opt/appdata/tv",
		"mount /opt/appdata/tv /config host=HOST|stop_first=true|cannot fail over",
		"mount /opt/appdata/tv /config share=/opt/appdata|volume shop-tv-lease|map all users to one|keep databases off",
	} {
		expectConversion(t, project+lines[i], want)
	}
}

// expectConversion requires a project to convert, and its text or warnings to have each of the parts between bars.
func expectConversion(t *testing.T, project, parts string) {
	t.Helper()
	text, warnings, problems := convert(t, project, nil)
	for want := range strings.SplitSeq(parts, "|") {
		if !strings.Contains(text+warnings, want) || problems != "" {
			t.Errorf("%s\nwant %q, got\n%s%s%s", project, want, text, warnings, problems)
		}
	}
}

func TestAbsolutePathIsNotReadOnThisMachine(t *testing.T) {
	_, _, problems := convert(t, oneService(`volumes: ["`+t.TempDir()+`:/a:ro", "/etc/passwd:/b"]`), nil)
	if !strings.Contains(problems, "cannot tell where these paths are: /etc/passwd, /") {
		t.Error(problems)
	}
}

func TestMountsOfOwnFiles(t *testing.T) {
	for _, c := range [][3]string{
		{`"/etc/timezone:/etc/timezone:ro", "/etc/localtime:/etc/localtime"`, "", "mount /etc/localtime /etc/localtime read_only=true"},
		{`"/dev/urandom:/dev/random:ro", "/dev/dri:/dev/dri"`, "", "device /dev/dri /dev/dri"},
		{`"./conf/a.conf:/a.conf"`, "", "x-colloid: {replicate: [./conf/a.conf]}"},
		{`"./conf/a.conf:/a.conf"`, "x-colloid: {replicate: [./conf/a.conf]}", "volume shop-conf-a-conf /a.conf from=./conf/a.conf file=true"},
		{`"./conf:/a", "./conf/cache:/b:ro"`, "", "volume shop-conf /b from=./conf subpath=cache read_only=true"},
		{`"../files/db:/db"`, "", "volume shop-files-db /db from="},
		{`"/srv/a:/a", "/srv/a/b:/b"`, "x-colloid: {replicate: /srv}", "volume shop-srv-a /b import=/srv/a subpath=b"},
		{`"/srv/a:/a", "/srv/nas/b:/b"`, "x-colloid: {replicate: /srv, share: /srv/nas}", "import=/srv/a|share=/srv/nas"},
		{`"/srv/a:/a:ro"`, "x-colloid: {share: [/srv, /typo]}", "spread shop-web|has no effect on /typo"},
		{`"/srv/a.db:/a.db"`, "x-colloid: {host: {one: /srv}}", "create=false host=one"},
		{`"data:/a"`, `volumes: {data: {driver_opts: {type: "", device: "", o: ""}}}`, "volume shop-data /a"},
		{`"data:/a"`, "volumes: {data: {driver_opts: {type: none, o: bind, device: /srv/a}}}\nx-colloid: {replicate: /srv}", "import=/srv/a"},
		{`/a`, `  other: {image: a, volumes_from: ["web:ro"]}`, "volume shop-web-a /a read_only=true"},
	} {
		expectConversion(t, "services:\n  web: {image: a, volumes: ["+c[0]+"]}\n"+c[1], c[2])
	}
}

func TestWriterOfAShareKeepsItsGroup(t *testing.T) {
	const project = `{x-colloid: {share: /nas}, services: {tv: {image: a, volumes: ["/nas:/tv", /cache]}}}`
	text, _, problems := convert(t, project, map[string]string{"shop-tv-lease": "shop-tv-lease"})
	if !strings.Contains(text, "group shop-tv-lease") {
		t.Error(text, problems)
	}
}

func TestPrivilegesThatOnlyLoosenAreDropped(t *testing.T) {
	expectConversion(t, oneService(`cap_add: [cap_sys_admin, SYS_NICE], security_opt: ["seccomp=unconfined"]`),
		"cap_add SYS_NICE\n|dropped SYS_ADMIN seccomp:unconfined|SYS_ADMIN is dropped")
}

func TestHostNameMayEndInADot(t *testing.T) {
	expectConversion(t, oneService(`hostname: mail.example.com.`), "alias mail.example.com\n")
}

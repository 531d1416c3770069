package commandtest

import (
	"fmt"
	"os"
	"testing"

	"colloid.net/cli/exit"
)

func TestDirectoryAndALinkToItDoNotBecomeTwoVolumes(t *testing.T) {
	project := func(source string) string {
		return service("db", "volumes: ['./files:/files']") + fmt.Sprintf("  web: {image: '%s/a:1', volumes: ['%s:/in']}", registry, source)
	}
	link := func(l *laptop, target string) {
		l.write("app/files/uploads/a", "a")
		if err := os.Symlink(target, "app/link"); err != nil {
			t.Fatal(err)
		}
	}

	for _, target := range []string{"files", "files/uploads"} {
		l := newLaptop(t)
		link(l, target)
		l.mustRefuse(up, project("./link"), "./link and ./files", "symbolic link")
		l.run(up+" --dry-run", project("./"+target)).ExpectError(t, exit.OK)
	}

	// The cluster has both volumes, as after an earlier version's deploy.
	l := newLaptop(t)
	l.must(up, project("./link"))
	link(l, "files")
	l.run(up, project("./link")).ExpectError(t, exit.OK)
}

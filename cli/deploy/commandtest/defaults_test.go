package commandtest

import (
	"fmt"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/internal/workload"
	"colloid.net/test/clitest"
)

func TestProjectsDoNotShareANameThatTheySpellDifferently(t *testing.T) {
	for section, use := range map[string]string{"volumes": "data:/data", "networks": "data"} {
		l := newLaptop(t)
		deploy := func(project, name string, flags ...string) clitest.Result {
			text := fmt.Sprintf("name: %s\nservices: {db: {image: %q, %s: [%q]}}\n%[3]s: {data: {name: %[5]s}}", project, registry+"/postgres:1", section, use, name)
			return l.run(strings.Join(append([]string{apply}, flags...), " "), text)
		}

		deploy("shop", "pg_data").Expect(t, exit.OK, "shop-db created\n")
		deploy("blog", "pg-data").ExpectError(t, exit.Usage, `"pg_data" of project shop`, "--accept same-name=pg-data")
		deploy("wiki", "pg_data").Expect(t, exit.OK, "wiki-db created\n")
		deploy("blog", "pg-data", "--accept", "same-name=pg-data").Expect(t, exit.OK, "blog-db created\n")
		deploy("blog", "pg-data").Expect(t, exit.OK, "blog-db unchanged\n")
	}
}

func TestNewDefaultsLeaveADeployedServiceAlone(t *testing.T) {
	const key = "spread.shop-db"
	file := func(more string) string {
		return fmt.Sprintf("name: shop\nservices: {db: {image: %q, networks: [a], %s}}\nnetworks: {a: {name: a_b}}", registry+"/postgres:1", more)
	}

	l := newLaptop(t)
	l.must(apply, file(""))
	if spec := l.Held(key); !spec.LooksLikeTask() || len(spec.Spellings) != 1 {
		t.Fatalf("a new service is %+v", spec)
	}

	l.change(key, func(spec *workload.Spec) { spec.MayBeTask, spec.Spellings = false, nil })
	before := l.Held(key).Digest()
	l.must(apply, file(""))
	if l.Held(key).Digest() != before {
		t.Errorf("the same file has changed the service to %+v", l.Held(key))
	}

	l.must(apply, file("user: nobody"))
	if spec := l.Held(key); spec.MayBeTask || len(spec.Spellings) != 1 {
		t.Errorf("after a change, the service is %+v", spec)
	}
}

func TestOnlyAServiceWithoutARestartKeyOrAPortLooksLikeATask(t *testing.T) {
	for keys, want := range map[string]bool{"user: a": true, "restart: on-failure": false, "expose: [80]": false, "x-colloid: {restart: on-failure}": false} {
		l := newLaptop(t)
		l.must(apply, service("db", keys))
		if got := l.Held("spread.shop-db").LooksLikeTask(); got != want {
			t.Errorf("with %s, got %t", keys, got)
		}
	}
}

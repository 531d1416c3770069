package commandtest

import (
	"os"
	"strings"
	"testing"

	"colloid.net/cli/exit"
	"colloid.net/test/clitest"
)

func TestSecretFileFromWindowsHasTheSameValue(t *testing.T) {
	t.Chdir(t.TempDir())
	d := clitest.New(t)
	apply := func(secret, result string) {
		t.Helper()
		if err := os.WriteFile("key", []byte(secret), 0o600); err != nil {
			t.Fatal(err)
		}
		d.Run("spread web { image a; secret KEY from file key }", "apply", "-f", "-").Expect(t, exit.OK, "web "+result+"\n")
	}

	apply("one\ntwo\n", "created")
	apply("\ufeffone\r\ntwo\r\n", "unchanged")

	// An earlier version has stored the carriage return. The secret changes only with its file.
	d.Run(`spread web { image a; secret KEY from literal "one\r" }`, "apply", "-f", "-").Expect(t, exit.OK, "web updated\n")
	apply("one\r\n", "unchanged")
	const withAnother = "spread web { image a; secret KEY from file key; secret OTHER from literal a }"
	d.Run(withAnother, "apply", "-f", "-").ExpectError(t, exit.Usage, "Windows line endings")
	apply("one\n", "updated")
}

func TestOnlyADeployedServiceKeepsAValueThatYAMLAlters(t *testing.T) {
	d := clitest.New(t)
	apply := func(variables string) clitest.Result {
		// The large value moves the variables out of the workload's register.
		large := strings.Repeat("x", 20_000)
		return d.Run("name: shop\nservices: {web: {image: a, environment: {LARGE: "+large+", "+variables+"}}}", "apply", "-f", "-")
	}

	apply("UMASK: 022").ExpectError(t, exit.Usage, "UMASK: without quotes")
	apply(`UMASK: "18"`).Expect(t, exit.OK, "shop-web created\n")
	apply("UMASK: 022").Expect(t, exit.OK, "shop-web unchanged\n")
	apply("UMASK: 022, SINCE: 2024-03-05").ExpectError(t, exit.Usage, "SINCE: without quotes")
}

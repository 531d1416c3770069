package host

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"colloid.net/cli/client"
)

func configured(text string, arguments ...string) (*client.CellFlags, error) {
	f, flags := &client.CellFlags{}, pflag.NewFlagSet("", pflag.ContinueOnError)
	RegisterCellFlags(f, flags)
	return f, errors.Join(flags.Parse(arguments), parseConfig(configName, []byte(text), flags))
}

func TestCommandLineOverridesConfigFile(t *testing.T) {
	f, err := configured("label a=1\nlabel b=2\njoin one\ndriver epoll", "--join", "two")
	if got := fmt.Sprint(f.Labels, f.Joins, f.Driver); err != nil || got != "[a=1 b=2] [two]epoll" {
		t.Errorf("%s, %v", got, err)
	}
}

func TestConfigErrorsNameTheLine(t *testing.T) {
	for _, line := range []string{"bnid x", "port_mapping false", "bind", "directory /x", "driver auto", `join "a#token"`, "keys_max many"} {
		if _, err := configured("driver epoll\n" + line); err == nil || !strings.Contains(err.Error(), configName+":2:") {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestShippedConfigShowsEverySetting(t *testing.T) {
	text, _ := os.ReadFile("../../packaging/etc/" + configName)
	if _, err := configured(regexp.MustCompile(`(?m)^#(\w)`).ReplaceAllString(string(text), "$1")); err != nil {
		t.Error(err)
	}

	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	RegisterCellFlags(new(client.CellFlags), flags)
	flags.VisitAll(func(f *pflag.Flag) {
		shown := strings.Contains(string(text), "\n#"+strings.ReplaceAll(f.Name, "-", "_")+" ")
		if !shown && !slices.Contains(commandLineOnly, f.Name) {
			t.Errorf("packaging/etc/%s lacks %s", configName, f.Name)
		}
	})
}

func FuzzConfig(f *testing.F) {
	f.Add("bind [::1]:1\nlabel a=b; keys_max 5000\nuser root")
	f.Fuzz(func(t *testing.T, text string) {
		if got, _ := configured(text); got.User+got.Directory+got.Policy != "" {
			t.Fatalf("the file set a command-line flag: %+v", got)
		}
	})
}

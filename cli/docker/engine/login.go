package engine

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
	"strings"
)

// Login is a user's name and password at a registry.
type Login struct{ User, Password string }

// The signs of tokens that expire within hours or days.
var (
	// Those of Amazon, Google, Azure, GitLab's jobs, and an identity token.
	passingUsers = []string{"AWS", "oauth2accesstoken", "00000000-0000-0000-0000-000000000000", "gitlab-ci-token", "<token>"}
	// Those of GitHub's workflows and apps, Google, GitLab's jobs, and any JSON Web Token.
	passingPrefixes = []string{"ghs_", "ghu_", "ya29.", "glcbt-", "eyJ"}
)

// LastingLogin returns the login for a registry in the text of Docker's config.json. It returns an empty one if there is none, if a
// credential helper has it, or if it is a token that is known to expire.
func LastingLogin(text []byte, registry string) Login {
	var config struct {
		Auths       map[string]struct{ Auth, IdentityToken, RegistryToken string }
		CredsStore  string
		CredHelpers map[string]string
	}
	if json.Unmarshal(text, &config) != nil {
		return Login{}
	}

	isRegistry := func(server string) bool { return registryOf(server) == registry }
	if config.CredsStore != "" || slices.ContainsFunc(slices.Collect(maps.Keys(config.CredHelpers)), isRegistry) {
		return Login{}
	}

	for _, server := range slices.Sorted(maps.Keys(config.Auths)) {
		entry := config.Auths[server]
		pair, err := base64.StdEncoding.DecodeString(entry.Auth)
		user, password, _ := strings.Cut(string(pair), ":")

		expires := entry.IdentityToken+entry.RegistryToken != "" || slices.Contains(passingUsers, user) ||
			slices.ContainsFunc(passingPrefixes, func(prefix string) bool { return strings.HasPrefix(password, prefix) })
		hasPassword := err == nil && password != ""
		if isRegistry(server) && hasPassword && !expires {
			return Login{user, password}
		}
	}
	return Login{}
}

// registryOf returns the registry for a key of config.json, which may be a URL. It returns "" for the tokens of Docker's own sign-in.
func registryOf(server string) string {
	host, path, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(server, "https://"), "http://"), "/")
	switch {
	case strings.HasSuffix(path, "-token"):
		return ""
	case host == "index.docker.io":
		return "docker.io"
	}
	return strings.ToLower(host)
}

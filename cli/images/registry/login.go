package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Login has the credentials for a registry.
type Login struct {
	Registry       string
	User, Password string
	// TokenHosts may get the password too.
	TokenHosts []string
}

// ErrLoginRefused means that a registry has seen a login, and has rejected it.
var ErrLoginRefused = errors.New("the registry refuses this user name and password")

// TokenHostError means that a registry wants the password to go to a host that the login does not name.
type TokenHostError struct{ Host string }

func (e *TokenHostError) Error() string { return "the registry gets its tokens from " + e.Host }

// CheckLogin tries a login as "docker login" does. With any error but ErrLoginRefused and TokenHostError, there is no verdict.
func (c *Client) CheckLogin(ctx context.Context, login Login) error {
	registry, err := name.NewRegistry(login.Registry)
	if err != nil {
		return err
	}
	if isLoopback(registry.RegistryStr()) {
		return errors.New("each host has its own registry under that name")
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	filter := &passwordFilter{next: c, allowed: append([]string{registry.RegistryStr()}, login.TokenHosts...)}
	if registry.RegistryStr() == name.DefaultRegistry {
		filter.allowed = append(filter.allowed, "auth.docker.io")
	}

	err = ping(ctx, registry, &authn.Basic{Username: login.User, Password: login.Password}, filter)
	answer, hasAnswered := errors.AsType[*transport.Error](err)
	switch {
	case !hasAnswered:
		return err
	case filter.hasSent && (answer.StatusCode == http.StatusUnauthorized || answer.StatusCode == http.StatusForbidden):
		return ErrLoginRefused
	}
	return fmt.Errorf("it answers with status %d", answer.StatusCode) // the body could repeat the password
}

// ping requests the root of a registry's API with credentials.
func ping(ctx context.Context, registry name.Registry, credentials authn.Authenticator, next http.RoundTripper) error {
	authorized, err := transport.NewWithContext(ctx, registry, credentials, next, nil)
	if err != nil {
		return err
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+registry.RegistryStr()+"/v2/", nil)
	if err != nil {
		return err
	}
	response, err := authorized.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	return transport.CheckError(response, http.StatusOK)
}

// passwordFilter sends a password only where the hosts would send it.
type passwordFilter struct {
	next    http.RoundTripper
	allowed []string
	hasSent bool
}

// RoundTrip implements http.RoundTripper.
func (f *passwordFilter) RoundTrip(request *http.Request) (*http.Response, error) {
	if _, _, hasPassword := request.BasicAuth(); hasPassword {
		isTarget := func(host string) bool {
			return strings.EqualFold(strings.TrimSuffix(host, ":443"), strings.TrimSuffix(request.URL.Host, ":443"))
		}
		if !slices.ContainsFunc(f.allowed, isTarget) {
			return nil, &TokenHostError{Host: request.URL.Host}
		}
		f.hasSent = true
	}
	return f.next.RoundTrip(request)
}

package server

import (
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// retrySeconds is how long clients are asked to wait after an error of the edge.
const retrySeconds = 5

// unavailablePage has no script, so that it works under any Content-Security-Policy of the route.
const unavailablePage = `<!doctype html>
<html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">%s<title>Temporarily unavailable</title>
<body style="font: 1.25rem system-ui; max-width: 36rem; margin: 20vh auto; padding: 0 1rem">
<h1>Temporarily unavailable</h1><p>%s</p><p><small>Error %d</small></p></body></html>
`

// Unavailable answers with a temporary error of the edge itself. A browser gets a page, and other clients get text.
func Unavailable(w http.ResponseWriter, r *http.Request, status int, text string) {
	w.Header().Set("Retry-After", strconv.Itoa(retrySeconds))
	w.Header().Set("Cache-Control", "no-store")
	if !strings.Contains(r.Header.Get("Accept"), "text/html") {
		http.Error(w, text, status)
		return
	}

	// A reload would replace a submitted form by a GET request, and lose the visitor's input.
	refresh, advice := "", "The site has not confirmed your request. Go back to check whether it took effect."
	if r.Method == http.MethodGet {
		refresh = fmt.Sprintf(`<meta http-equiv="refresh" content="%d">`, retrySeconds)
		advice = "The site is not answering at the moment. This page reloads by itself."
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, unavailablePage, refresh, advice, status)
}

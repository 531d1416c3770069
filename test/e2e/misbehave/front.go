package main

import (
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
)

// front serves port 8080 from a journal, which plays its database. Without the journal it returns errors, or exits if
// $FRAGILE is set. Only /static always works.
func front(journalHost string) error {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: journalHost + ":8080"})
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	proxy.ErrorHandler = func(w http.ResponseWriter, r *http.Request, err error) {
		fmt.Fprintln(os.Stderr, "database error:", err)
		if os.Getenv("FRAGILE") != "" && r.Context().Err() == nil {
			os.Exit(1)
		}
		http.Error(w, "database error", http.StatusInternalServerError)
	}

	http.Handle("/", proxy)
	http.HandleFunc("/static", func(http.ResponseWriter, *http.Request) {})
	return http.ListenAndServe(":8080", nil)
}

package cmdline

// BehindDirectProxy returns the refusal of a route whose visitors a direct proxy would get.
func BehindDirectProxy(proxy string) string {
	return "no visitor would reach its route, because the proxy " + proxy + " has ports 80 and 443 to itself\n" +
		"  The proxy can share them with the edge. It then sees one address for all public clients, unless it uses proxy_protocol."
}

// EdgeAdvice says how to put the direct proxy of a project behind the edge. project is "" if the proxy has none.
func EdgeAdvice(project string) string {
	if project == "" {
		return "To do so, run `colloid apply -f FILE --accept behind-edge` with the proxy's file."
	}
	return "To do so, run `colloid up -d --accept behind-edge` in the directory of project " + project + "."
}

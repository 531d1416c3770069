package link

// composeFlags has the commands of Docker Compose that the CLI has with the same meaning, or refuses by itself. Each has the flags
// that Compose takes after that command, as for addFlags. `up --attach SERVICE` is left out, because the CLI's --attach is about directories.
var composeFlags = map[string]string{
	"attach": "detach-keys= index= no-stdin sig-proxy",
	"bridge": "",
	"build": "build-arg= builder= check compress force-rm m,memory= no-cache no-rm parallel print progress= provenance= pull push q,quiet " +
		"sbom= ssh= with-dependencies",
	"commit": "a,author= c,change= index= m,message= p,pause",
	"config": "environment format= hash= images lock-image-digests models networks no-consistency no-env-resolution no-interpolate " +
		"no-normalize no-path-resolution o,output= profiles q,quiet resolve-image-digests services variables volumes",
	"cp":      "all a,archive L,follow-link index=",
	"create":  "build force-recreate no-build no-recreate pull= quiet-pull remove-orphans scale= y,yes",
	"down":    "remove-orphans rmi= t,timeout= v,volumes",
	"exec":    "d,detach e,env= index= i,interactive T,no-TTY no-tty privileged t,tty u,user= w,workdir=",
	"export":  "index= o,output=",
	"kill":    "remove-orphans s,signal=",
	"logs":    "f,follow index= no-color no-log-prefix since= n,tail= t,timestamps until=",
	"pause":   "",
	"port":    "index= protocol=",
	"ps":      "a,all filter= format= no-trunc orphans q,quiet services status=",
	"publish": "app oci-version= resolve-image-digests with-env y,yes",
	"pull":    "ignore-buildable ignore-pull-failures include-deps no-parallel parallel policy= q,quiet",
	"push":    "ignore-push-failures include-deps q,quiet",
	"restart": "no-deps t,timeout=",
	"rm":      "a,all f,force s,stop v,volumes",
	"run": "build cap-add= cap-drop= d,detach entrypoint= e,env= env-from-file= i,interactive l,label= name= T,no-TTY no-tty no-deps " +
		"p,publish= pull= q,quiet quiet-build quiet-pull remove-orphans rm P,service-ports t,tty use-aliases u,user= v,volume= w,workdir=",
	"scale":   "no-deps",
	"start":   "wait wait-timeout=",
	"stats":   "a,all format= no-stream no-trunc",
	"stop":    "t,timeout=",
	"unpause": "",
	"up": "abort-on-container-exit abort-on-container-failure always-recreate-deps attach-dependencies build d,detach " +
		"exit-code-from= force-recreate menu no-attach= no-build no-color no-deps no-log-prefix no-recreate no-start pull= quiet-build " +
		"quiet-pull remove-orphans V,renew-anon-volumes scale= t,timeout= timestamps wait wait-timeout= w,watch y,yes",
	"version": "f,format= short",
	"wait":    "down-project",
	"watch":   "no-up prune quiet",
}

// parseComposeCommand parses what follows a command, and fails for a flag that Docker Compose does not take there. The CLI takes
// more, such as --file. A sudo rule that ends in a wildcard relies on Compose's refusal, or its user could have root read any file.
func parseComposeCommand(command string, arguments []string) (commandLine, error) {
	line := commandLine{FlagSet: newFlags()}
	line.SetInterspersed(command != "exec" && command != "run") // their further words are the container's
	addFlags(line.FlagSet, "h,help dry-run "+composeFlags[command])
	return line, line.Parse(arguments)
}

package commands

// Notes that several rows share.
const (
	plainProgress = "Progress goes to standard error, and is plain unless that is a terminal."
	noWatch       = "After a change, run `colloid up -d --build`."
	noPush        = "`colloid build` sends images to the cluster, which needs no registry. To push to a registry, use `docker build` and `docker push`."
	noAttach      = "Read the output with `colloid logs -f`, or open a shell with `colloid exec`."
	noExport      = "Copy files with `colloid cp`, or a whole volume with `colloid volumes export`."
	noDetach      = "The command ends with its connection. Leave out the flag, and end the line with & to go on meanwhile."
	noPrivileges  = "No container is privileged. To become the container's root, use -u root."
	neverCut      = "Output that does not go to a terminal is never shortened."
	keepsVolumes  = "Anonymous volumes keep their data. `up -V` refills them."
	asStop        = "It is a `stop`, so the processes exit. Until `unpause`, `ps` lists the containers as paused."
)

var noDryRun = refuse("dry-run", "To preview a deploy, use `colloid up --dry-run`.")

// composeCommands follows the help of Compose 5. It also has the flags that Compose hides, and those of its earlier versions.
var composeCommands = []Command{
	{Name: "compose", Note: "--dry-run works only with `up`.", Flags: []Flags{
		obey("f,file= p,project-name= profile= env-file= project-directory= ansi= no-ansi dry-run H,host= c,context="),
		accept("progress= verbose", plainProgress),
		accept("parallel=", "Each host decides how much it does at a time."),
		accept("compatibility", "The limits under `deploy` always apply."),
		accept("all-resources", "A volume or a network is created when a service uses it."),
		pass("v,version"),
	}},
	{Name: "compose attach", Treatment: Refused, Note: noAttach},
	{Name: "compose bridge", Treatment: Passed, InColloid: "`colloid convert` prints a project in Colloid's own format."},
	{Name: "compose build", Flags: []Flags{
		obey("build-arg= no-cache pull q,quiet with-dependencies"),
		accept("progress=", plainProgress),
		accept("compress force-rm no-rm parallel m,memory=", "BuildKit ignores these too."),
		accept("provenance= sbom=", "The cluster keeps no attestations."),
		refuse("push", noPush),
		refuse("builder= check print ssh=", "Build the image with `docker build -t`, and then run `docker compose up -d`."),
	}},
	{Name: "compose commit", Treatment: Refused, Note: "Build an image with `colloid build`."},
	{Name: "compose config", Flags: []Flags{
		obey("format= images networks o,output= profiles q,quiet services volumes"),
		pass("environment hash= lock-image-digests models no-consistency no-env-resolution no-interpolate no-normalize " +
			"no-path-resolution resolve-image-digests variables"),
	}},
	{Name: "compose cp", Note: "A symbolic link that is the source is always followed. The source cannot be `-`.", Flags: []Flags{
		obey("a,archive L,follow-link index="),
		refuse("all", "A copy into a service goes to all of its containers, but never to those of `colloid run`."),
	}},
	{Name: "compose create", Note: "It is `up --no-start`.", InColloid: "Use `colloid up --no-start`.", Flags: []Flags{
		obey("build force-recreate no-build no-recreate pull= quiet-pull remove-orphans scale= y,yes"),
	}},
	{Name: "compose down", Note: "--volumes is refused for as long as Docker has its old copy of the volumes.", Flags: []Flags{
		obey("remove-orphans t,timeout= v,volumes"),
		accept("rmi=", "The hosts remove unused images by themselves."),
	}},
	{Name: "compose events", Treatment: Refused, Note: "Use `colloid events`."},
	{Name: "compose exec", Flags: []Flags{
		obey("e,env= index= i,interactive T,no-tty no-TTY t,tty u,user= w,workdir="),
		refuse("d,detach", noDetach),
		refuse("privileged", noPrivileges),
	}},
	{Name: "compose export", Treatment: Refused, Note: noExport},
	{Name: "compose images", Note: "It prints no sizes.", InColloid: "`colloid ps` shows the image of each container.", Flags: []Flags{
		obey("format= q,quiet"),
	}},
	{Name: "compose kill", Note: "With KILL, which is the default, or with TERM, it is a `stop`.", Flags: []Flags{
		obey("s,signal="),
		accept("remove-orphans", "Without a service, the command includes those that the file no longer has."),
	}},
	{Name: "compose logs", Flags: []Flags{obey("f,follow index= no-color no-log-prefix since= n,tail= t,timestamps until=")}},
	{Name: "compose ls", Note: "The link lists the projects of both Docker and Colloid.", Flags: []Flags{obey("a,all filter= format= q,quiet")}},
	{Name: "compose pause", Note: asStop},
	{Name: "compose port", InColloid: "`colloid ps` shows the published ports.", Flags: []Flags{obey("index= protocol=")}},
	{Name: "compose ps", Note: "A container's ID is its name.", Flags: []Flags{
		obey("a,all filter= format= q,quiet services status="),
		accept("no-trunc", neverCut),
		accept("orphans", "The list always has all services of the project."),
	}},
	{Name: "compose publish", Treatment: Passed, InColloid: "Use `docker compose publish`."},
	{Name: "compose pull", Note: "The link also updates the copies that Docker has of the images.", Flags: []Flags{
		obey("ignore-buildable ignore-pull-failures include-deps q,quiet"),
		accept("no-parallel parallel", "Each host decides how much it does at a time."),
		refuse("policy=", "This command always looks up the tags. `colloid up` looks up the missing ones."),
	}},
	{Name: "compose push", Treatment: Refused, Note: noPush},
	{Name: "compose restart", Flags: []Flags{obey("no-deps t,timeout=")}},
	{Name: "compose rm", Note: "It is `down` for the stopped containers, or with --stop for all.", Flags: []Flags{
		obey("f,force s,stop"),
		accept("v,volumes", keepsVolumes),
		accept("a,all", "One-off containers are removed when they exit."),
	}},
	{Name: "compose run", Flags: []Flags{
		obey("build entrypoint= e,env= i,interactive T,no-tty no-TTY no-deps pull= remove-orphans rm t,tty u,user= w,workdir="),
		accept("q,quiet quiet-build quiet-pull", plainProgress),
		accept("l,label=", "No program sees the labels of a one-off container."),
		refuse("d,detach", noDetach),
		refuse("name=", "A one-off container has a generated name, and is removed when it exits."),
		refuse("p,publish= P,service-ports use-aliases",
			"A one-off container receives no traffic. Use `colloid port-forward`. To select a project, put -p before run."),
		refuse("v,volume=", "The container may run on another host. Use standard input and output, or `colloid cp`."),
		refuse("cap-add= cap-drop= env-from-file=", "Set this in the Compose file, or in a second file that you add with -f."),
	}},
	{Name: "compose scale", Flags: []Flags{accept("no-deps", "The command starts no dependency.")}},
	{Name: "compose start", Flags: []Flags{obey("wait wait-timeout=")}},
	{Name: "compose stats", Flags: []Flags{
		obey("no-stream"),
		accept("no-trunc", neverCut),
		accept("a,all", "A stopped container uses no resources."),
		refuse("format=", "The fields differ from Docker's. Use `colloid stats -o json`."),
	}},
	{Name: "compose stop", Flags: []Flags{obey("t,timeout=")}},
	{Name: "compose top", InColloid: "Use `colloid stats`, or run ps with `colloid exec`."},
	{Name: "compose unpause", Note: "It starts what `pause` has stopped."},
	{Name: "compose up", Flags: []Flags{
		obey("always-recreate-deps build d,detach dry-run force-recreate no-build no-color no-deps no-log-prefix no-recreate no-start " +
			"pull= quiet-pull remove-orphans V,renew-anon-volumes scale= t,timeout= timestamps wait wait-timeout= y,yes"),
		accept("quiet-build", plainProgress),
		accept("menu", "There are no keyboard shortcuts."),
		refuse("abort-on-container-exit abort-on-container-failure exit-code-from=",
			"Services outlive this command. For the exit status of one service, use `colloid run`."),
		refuse("attach= no-attach= attach-dependencies", "Use `colloid up -d`, and then `colloid logs -f` with the services."),
		refuse("w,watch", noWatch),
	}},
	{Name: "compose version", Treatment: Passed, Flags: []Flags{pass("f,format= short")}},
	{Name: "compose volumes", Treatment: Refused, Note: "Use `colloid volumes`."},
	{
		Name: "compose wait", Note: "After a `stop`, the exit status is 0.", Flags: []Flags{obey("down-project")},
		InColloid: "`colloid up --wait` waits for jobs, and `colloid run` returns the exit status of a command.",
	},
	{Name: "compose watch", Treatment: Refused, Note: noWatch},
}

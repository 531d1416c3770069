package commands

// The parts of a container that the link can describe. A template or a filter that uses another part fails.
const (
	// InspectFields has the names at all levels of the document of `docker inspect`.
	InspectFields = "Id ID Name Image RestartCount State Status Running Paused Restarting Dead Pid ExitCode StartedAt Health " +
		"Config Labels HostConfig RestartPolicy MaximumRetryCount Mounts Type Source Destination RW NetworkSettings Ports HostIp HostPort"
	PsFields        = "ID Names Image State Status Ports Label"
	PsFilters       = "name id status health label ancestor volume"
	ComposePsFields = "ID Name Names Image Project Service State Health Status ExitCode Ports Publishers URL TargetPort PublishedPort Protocol"
)

// Notes that several rows share.
const (
	editTheFile   = "Change the Compose file, and run `colloid up -d` in DIRECTORY."
	noCheckpoints = "Use `docker stop`, or take a consistent copy with `colloid volumes snapshot`."
	ownSignal     = "The container gets its stop_signal, unless the signal is KILL."
	noDetachKeys  = "There are no keys that detach."
	runInService  = "For a command with the volumes and networks of that container, run `colloid run SERVICE COMMAND` in DIRECTORY."
)

// createFlags are the flags that `docker create` shares with `docker run`.
var createFlags = pass(`add-host= annotation= a,attach= blkio-weight= blkio-weight-device= cap-add= cap-drop= cgroup-parent= cgroupns=
	cidfile= cpu-count= cpu-percent= cpu-period= cpu-quota= cpu-rt-period= cpu-rt-runtime= c,cpu-shares= cpus= cpuset-cpus= cpuset-mems=
	device= device-cgroup-rule= device-read-bps= device-read-iops= device-write-bps= device-write-iops= disable-content-trust dns=
	dns-option= dns-search= domainname= entrypoint= e,env= env-file= expose= gpus= group-add= health-cmd= health-interval= health-retries=
	health-start-interval= health-start-period= health-timeout= h,hostname= init i,interactive io-maxbandwidth= io-maxiops= ip= ip6= ipc=
	isolation= l,label= label-file= link= link-local-ip= log-driver= log-opt= mac-address= m,memory= memory-reservation= memory-swap=
	memory-swappiness= mount= name= net= network= network-alias= no-healthcheck oom-kill-disable oom-score-adj= pid= pids-limit= platform=
	privileged p,publish= P,publish-all pull= q,quiet read-only restart= rm runtime= security-opt= shm-size= stop-signal= stop-timeout=
	storage-opt= sysctl= tmpfs= t,tty ulimit= use-api-socket u,user= userns= uts= v,volume= volume-driver= volumes-from= w,workdir=`)

// dockerCommands follows the help of Docker 29. It also has the flags that Docker hides, and those of its earlier versions.
var dockerCommands = []Command{
	{Name: "docker", Note: "A command for another engine goes to Docker.", Flags: []Flags{
		obey("config= c,context= H,host="),
		accept("D,debug l,log-level= tls tlscacert= tlscert= tlskey= tlsverify", "They concern only Docker's own program."),
		pass("v,version"),
	}},
	{Name: "attach", Treatment: Refused, Note: "Use `colloid logs -f WORKLOAD`."},
	{Name: "checkpoint create", Treatment: Refused, Note: noCheckpoints},
	{Name: "checkpoint ls", Treatment: Refused, Note: noCheckpoints},
	{Name: "checkpoint rm", Treatment: Refused, Note: noCheckpoints},
	{Name: "commit", Treatment: Refused, Note: noExport},
	{Name: "container prune", Treatment: Passed, Note: "It removes no container of Colloid."},
	{Name: "cp", Note: "A symbolic link that is the source is always followed. The source cannot be `-`.", Flags: []Flags{
		obey("a,archive L,follow-link"),
		accept("q,quiet", "The command prints no progress."),
	}},
	{Name: "create", Treatment: Passed, Note: "It is refused if a flag names a moved container or volume. " + runInService, Flags: []Flags{createFlags}},
	{Name: "diff", Treatment: Refused, Note: noExport},
	{Name: "events", Treatment: Refused, Note: "Use `colloid events WORKLOAD`."},
	{Name: "exec", Flags: []Flags{
		obey("e,env= env-file= i,interactive t,tty u,user= w,workdir="),
		accept("detach-keys=", noDetachKeys),
		refuse("d,detach", noDetach),
		refuse("privileged", noPrivileges),
	}},
	{Name: "export", Treatment: Refused, Note: noExport},
	{Name: "inspect", Note: "The document has only these fields, and never Config.Env: " + InspectFields + ".", Flags: []Flags{
		obey("f,format= type="),
		refuse("s,size", "`colloid volumes` shows the size of the data."),
	}},
	{Name: "kill", Note: "With KILL, which is the default, or with TERM, it is a `stop`.", Flags: []Flags{obey("s,signal=")}},
	{Name: "logs", Note: "Both of the container's streams go to standard output.", Flags: []Flags{
		obey("f,follow n,tail= since= t,timestamps until="),
		accept("details", "The lines have no attributes."),
	}},
	{Name: "network connect", Treatment: Refused, Note: editTheFile},
	{Name: "network disconnect", Treatment: Refused, Note: editTheFile},
	{Name: "pause", Note: asStop},
	{Name: "port"},
	{Name: "ps", Note: "A container's ID is its name. The fields are " + PsFields + ", and the filters are " + PsFilters + ".", Flags: []Flags{
		obey("a,all f,filter= format= no-trunc q,quiet"),
		refuse("n,last= l,latest s,size", "Select containers with --filter. The command lists those of Docker before it fails."),
	}},
	{Name: "rename", Treatment: Refused, Note: editTheFile},
	{Name: "restart", Flags: []Flags{obey("t,timeout= time="), accept("s,signal=", ownSignal)}},
	{Name: "rm", Note: "It is `docker compose down` for the container's service.", Flags: []Flags{
		obey("f,force"),
		accept("v,volumes", keepsVolumes),
		refuse("l,link", editTheFile),
	}},
	{
		Name: "run", Treatment: Passed, Flags: []Flags{createFlags, pass("d,detach detach-keys= sig-proxy")},
		Note: "In the foreground, it can read a moved volume that is live, also through --volumes-from. " +
			"It is refused if a flag names a moved container or volume in any other way. " + runInService,
	},
	{Name: "start", Note: "A container whose dependency is stopped runs once that dependency does.", Flags: []Flags{
		accept("detach-keys=", noDetachKeys),
		refuse("a,attach i,interactive", "Start the container without the flag, and then use `docker logs -f` and `docker wait`."),
		refuse("checkpoint= checkpoint-dir=", "Leave out the flag."),
	}},
	{Name: "stats", Treatment: Refused, Note: "Use `colloid stats WORKLOAD`."},
	{Name: "stop", Note: "The containers of a service with several replicas stop and start only together.", Flags: []Flags{
		obey("t,timeout= time="),
		accept("s,signal=", ownSignal),
	}},
	{Name: "top", Note: "The container must run on this host."},
	{Name: "unpause", Note: "It starts what `pause` has stopped."},
	{Name: "update", Treatment: Refused, Note: editTheFile},
	{Name: "volume create", Treatment: Passed, Note: "An empty volume of Docker satisfies `external` in a Compose file."},
	{Name: "volume inspect", Treatment: Passed, Note: "It is refused for a moved volume that is not live."},
	{Name: "volume ls", Treatment: Passed, Note: "It lacks the volumes that were created after the move."},
	{Name: "volume prune", Treatment: Passed, Note: "It deletes no data of Colloid."},
	{Name: "volume rm", Treatment: Refused, Note: "Use `colloid delete -p PROJECT --volumes --only VOLUME`."},
	{Name: "volume update", Treatment: Passed},
	{Name: "wait", Note: "After a `stop`, it prints -1, because no host keeps the exit status."},
}

# Unpacks the kernel of Debian 11, Linux 5.10, into the new directory $1. It leaves this machine's apt state alone.
work=$(mktemp -d "$1.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache/archives/partial empty
touch status

cat >apt.conf <<END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/empty";
Dir::State::Lists "$work/lists";
Dir::State::Status "$work/status";
Dir::Cache "$work/cache";
APT::Architecture "amd64";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
END
export APT_CONFIG="$work/apt.conf"

# Debian moves a release to its archive some time after the end of its support, and retires its keys.
keys=$(ls /usr/share/keyrings/debian-archive-keyring.gpg /usr/share/keyrings/debian-archive-removed-keys.gpg | paste -sd,)
for server in deb.debian.org archive.debian.org; do
	echo "deb [signed-by=$keys] http://$server/debian bullseye main" >sources.list
	if apt-get -q --error-on=any update; then
		break
	fi
done

apt-get download "$(apt-cache depends linux-image-cloud-amd64 | grep -o 'linux-image-5\.10\..*')"
dpkg-deb -x ./*.deb root
mv -T root "$1"

// confd 0.16.0 has no go.mod. These are the libraries of its commands, templates and file backend.
module github.com/kelseyhightower/confd

go 1.23

require (
    github.com/BurntSushi/toml v0.3.1
    github.com/fsnotify/fsnotify v1.7.0
    github.com/kelseyhightower/memkv v0.1.1
    github.com/sirupsen/logrus v1.9.3
    github.com/xordataexchange/crypt v0.0.0
    golang.org/x/sys v0.13.0
    gopkg.in/yaml.v2 v2.4.0
)

replace github.com/xordataexchange/crypt => ./crypt

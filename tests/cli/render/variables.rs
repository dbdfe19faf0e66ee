//! `render --vars`.

use super::{Site, start};
use crate::own::run;
use crate::servers::patient_client;

const VALUES: &str = r#"
ports: [22, 80, 443, 1, 2, 3, 4, 5, 6, 7, 8]
log_bin: false
cores: 4
offset: -1
mode: "0644"
version: "1.10"
hostname: db.example.org
extra: []
options: {}
users:
  - {name: anna, groups: [adm, www], admin: true}
  - {name: ben, groups: [], admin: false}
locations: {/api: 8080, /web: 8081}
"#;

/// Templates, and what Python's Jinja 3.1 makes of them and [`VALUES`] with `trim_blocks`.
const CASES: &[(&str, &str)] = &[
    ("{% for port in ports %}{{ port }} {% endfor %}", "22 80 443 1 2 3 4 5 6 7 8 "),
    ("{{ ports | sort | last }} {{ ports[1] + 1 }} {{ 'open' if 22 in ports }}", "443 81 open"),
    ("a\n{% if not log_bin %}\ndisable-log-bin\n{% endif %}\nb\n", "a\ndisable-log-bin\nb\n"),
    ("{{ cores * 2 }} {{ offset + 1 }} {{ mode }} {{ version }}", "8 0 0644 1.10"),
    ("{{ hostname.split('.')[0].upper() }} {{ other | default('none') }}", "DB none"),
    ("{{ env | default('prod') }} {{ 'set' if list is defined else 'unset' }}", "prod unset"),
    ("{% if hostname.endswith('.org') and other is not defined %}yes{% endif %}", "yes"),
    ("{% for rule in extra %}{{ rule }}{% else %}empty{% endfor %} {{ (extra + [1]) | length }}", "empty 1"),
    ("{% for name, value in options.items() %}{{ name }}{% endfor %}{{ options.get('a', 5) }}", "5"),
    ("{% if options %}some{% elif options == {} and extra == [] %}empty{% endif %}", "empty"),
    (
        "{% for user in users %}\n{{ user.name }}:{{ ','.join(user.groups) }}\n{% endfor %}\n",
        "anna:adm,www\nben:\n",
    ),
    ("{{ users | selectattr('admin') | map(attribute='name') | join }}", "anna"),
    (
        "{% for path, port in locations | dictsort %}{{ path }}={{ port + 1 }} {% endfor %}",
        "/api=8081 /web=8082 ",
    ),
    ("{{ locations.keys() | join(' ') }} {{ locations.values() | sum }}", "/api /web 16161"),
];

fn import(site: &Site) {
    let import = ["--endpoints", &site.url, "import", "--yes", "--format", "yaml", "/site", "-"];
    let (code, _, err) = run(patient_client(), &import, VALUES);
    assert_eq!(code, 0, "{err}");
}

#[test]
fn variables_have_the_types_of_the_imported_file() {
    let (store, _server, site) = start("");
    import(&site);
    let text = |template: &str| {
        site.write("in", template);
        let (code, _, err) = site.render(&["--vars", "/site"]);
        assert_eq!(code, 0, "{template}: {err}");
        site.read("out")
    };
    for (template, expected) in CASES {
        assert_eq!(text(template), *expected, "{template}");
    }

    store.delete("/site/ports/0").unwrap();
    assert_eq!(text("{{ ports[0] }} {{ ports | length }} {{ get('/site/cores') | int * 2 }}"), "80 10 8");
}

#[test]
fn a_missing_variable_or_directory_keeps_the_file() {
    let (_store, _server, site) = start("{{ prot }}");
    site.refuses(&["--vars", "/app"], 1, "`prot` is undefined");
    site.refuses(&["--vars", "/ap"], 1, "does not exist: /ap");
    site.refuses(&["--vars", "/app/port"], 1, "/app/port is a value");
}

#[test]
fn a_watch_follows_the_variables() {
    let (store, _server, site) = start("{{ port + 1 }} {{ host | default('any') }}");
    let _watching = site.watch(&["--vars", "/app", "--quiet-for", "0s"]);
    site.wait_for("out", "81 any");
    store.set("/app/host", "db").unwrap();
    site.wait_for("out", "81 db");
}

#[test]
fn a_later_directory_extends_maps_and_replaces_everything_else() {
    let template = "{{ cores }} {{ offset }} {{ ports }} {{ users }} {{ locations }} {{ mode }}";
    let (store, _server, site) = start(template);
    import(&site);
    for key in ["cores", "ports/0", "locations/%2Fweb", "mode/file"] {
        store.set(format!("/host/{key}"), 9).unwrap();
    }
    assert_eq!(run(patient_client(), &["--endpoints", &site.url, "mkdir", "/host/users"], "").0, 0);

    assert_eq!(site.render(&["--vars", "/site", "--vars", "/host"]).0, 0);
    assert_eq!(site.read("out"), "9 -1 [9] {} {'/api': 8080, '/web': 9} {'file': 9}");
}

#[test]
fn trimming_that_joins_lines_is_refused_unless_it_was_asked_for() {
    let (_store, _server, site) = start("a\n# b\n{%- if true %}\nc\n{%- endif %}\n");
    site.refuses(&["--vars=/app"], 1, "line 2 of the output; pass `--trim-blocks off`");
    for (flags, text) in [
        (&["--vars=/app", "--trim-blocks=on"][..], "a\n# bc"),
        (&["--vars=/app", "--trim-blocks=off"], "a\n# b\nc\n"),
        (&["--trim-blocks=on"], "a\n# bc"),
        (&[], "a\n# b\nc\n"),
    ] {
        let (code, _, err) = site.render(flags);
        assert_eq!((code, site.read("out").as_str()), (0, text), "{flags:?}: {err}");
    }
}

#[test]
fn a_used_value_with_template_code_is_refused() {
    let (store, _server, site) = start("{{ port }} {{ paths.spool }}");
    store.set("/app/paths/spool", "/secret-{{ port }}").unwrap();
    store.set("/app/unused", "{{ port }}").unwrap();
    let (code, _, err) = site.render(&["--vars", "/app"]);
    assert!(code == 1 && err.contains("/app/paths/spool") && !err.contains("secret"), "{err}");

    store.set("/app/paths/spool", "/spool").unwrap();
    assert_eq!((site.render(&["--vars", "/app"]).0, site.read("out").as_str()), (0, "80 /spool"));
}

/// Renders `template` with the variables in `/app`, which must succeed.
fn text_with_variables(site: &Site, template: &str) -> String {
    site.write("in", template);
    let (code, _, err) = site.render(&["--vars", "/app"]);
    assert_eq!(code, 0, "{template}: {err}");
    site.read("out")
}

#[test]
fn every_map_and_list_has_the_decoded_names() {
    let (store, _server, site) = start("");
    for name in ["image%2Fpng", "%5Fdefault", "50%25", "%", "Z"] {
        store.set(format!("/app/types/{name}"), 1).unwrap();
    }
    for names in [
        "types",
        "tree('/app').types",
        "list('/app/types') | map(attribute='name')",
        "glob('/app/*/*') | map(attribute='name')",
    ] {
        let text = text_with_variables(&site, &format!("{{{{ {names} | join(',') }}}}"));
        assert_eq!(text, ",50%,Z,_default,image/png", "{names}");
    }
    assert_eq!(site.text("{{ get((list('/app/types') | last).key) }}"), "1");

    store.set("/app/types/50%", 2).unwrap();
    let twice = "/app/types/50% and /app/types/50%25 have the same name";
    site.refuses(&["--vars", "/app"], 1, twice);
    site.write("in", "{{ tree('/app') | json }}");
    site.refuses(&[], 1, twice);
}

#[test]
fn a_name_without_a_value_is_none_where_a_template_asks_for_one() {
    let (store, _server, site) = start("");
    store.set("/app/volume/size", 5).unwrap();
    for name in [
        "storageClass",
        "namespace",
        "debug",
        "env",
        "volume.class",
        "volume['class']",
        "tree('/app').volume.class",
    ] {
        for (template, expected) in [
            ("{% if X %}class: {{ X }}{% elif not X %}no class{% endif %}", "no class"),
            ("{{ 'a' if port and (X or port < 0) else 'b' }}", "b"),
            ("{{ X or 'standard' }} {{ X or port }} {{ (X or []) | length }}", "standard 80 0"),
            ("{{ X is none }} {{ X is not none }} {{ port is none }}", "true false false"),
        ] {
            assert_eq!(
                text_with_variables(&site, &template.replace('X', name)),
                expected,
                "{name}: {template}"
            );
        }
    }

    for template in
        ["{{ typo }}", "{{ typo and 1 }}", "{{ 1 if typo.a }}", "{{ 1 if typo > 2 }}", "{{ other or typo }}"]
    {
        site.write("in", template);
        site.refuses(&["--vars", "/app"], 1, "in:1: ");
    }

    // The user has forgotten `--vars`.
    site.write("in", "{% if port %}listen{% endif %}");
    site.refuses(&[], 1, "`port` is undefined");
}

#[test]
fn a_default_does_not_replace_a_switch_that_is_off() {
    let (store, _server, site) = start("");
    let template = "{{ ssl or 'on' }} {{ (tls or ssl) or 'on' }} {{ get('/app/ssl') or 1 }} {{ ssl | default('on', true) }}";
    for (value, expected) in [("off", "off off off off"), ("no", "no no no no"), ("", "on on 1 on")] {
        store.set("/app/ssl", value).unwrap();
        assert_eq!(text_with_variables(&site, template), expected);
    }

    store.txn().set("/app/debug", "off").set("/app/verbose", "on").commit().unwrap();
    site.write("in", "{{ debug or verbose }}");
    site.refuses(&["--vars", "/app"], 1, "write `| bool` for a switch");
}

#[test]
fn an_empty_directory_is_a_map_unless_it_is_marked_as_a_list() {
    let (store, _server, site) = start("");
    store.set("/app/pod/tolerations/_binding", "1 whole").unwrap();
    assert_eq!(run(patient_client(), &["--endpoints", &site.url, "mkdir", "/app/pod/affinity"], "").0, 0);
    for (template, expected) in [
        ("{{ pod.affinity | tojson }} {{ pod.tolerations | tojson }}", "{} []"),
        ("{{ pod | yaml }}", r#"{"affinity": {}, "tolerations": []}"#),
        ("{{ pod.affinity is mapping }} {{ pod.tolerations is mapping }}", "true false"),
        ("{{ pod.affinity + [1] }} {{ pod.affinity == [] }} {{ pod.affinity | sort | join }}", "[1] true "),
        ("{{ pod.affinity | length }} {{ pod.affinity | dictsort }} {{ 1 in pod.affinity }}", "0 [] false"),
    ] {
        assert_eq!(text_with_variables(&site, template), expected, "{template}");
    }
}

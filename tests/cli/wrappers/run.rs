//! `run`: variables, restarts and signals.

use rustix::process::Signal;

use super::{LONG, Site};
use crate::support::{register, wait_until};

#[test]
fn without_on_change_the_command_replaces_the_wrapper_and_values_stay_text() {
    let site = Site::new();
    site.store.set("/my-app/db/url", "$(touch evil) `x` \"'\n*").unwrap();
    site.script("job", "printf %s \"$MY_APP__DB__URL\" > value; echo $$ > pid");
    let mut job = site.start("env MY_APP__DB__URL=old spinney run --env /my-app -- sh job");
    assert_eq!(site.pid("pid").as_raw_pid().cast_unsigned(), job.0.id());
    assert_eq!((job.code(), site.read("value").as_str()), (Some(0), "$(touch evil) `x` \"'\n*"));
}

#[test]
fn a_command_does_not_start_with_missing_or_refused_keys() {
    let site = Site::new();
    site.store.set("/app/ld_preload", "").unwrap();
    for (flags, said) in [
        ("--env /none", "/none"),
        ("--env /app/ld_preload", "is a file"),
        ("--env /app --splay 1s", "--on-change"),
        ("--env /app --on-change restart --splay soon", "-splay"),
        ("--env /app --cache .", "--cache names a directory"),
        ("--env /", "set --prefix"),
        ("--env /app --prefix ''", "/app/ld_preload gives LD_PRELOAD"),
        ("--env /app --on-change reload", "should be restart"),
    ] {
        let (code, output) = site.run(&format!("spinney run {flags} -- true"));
        assert!(code == 125 && output.contains(said), "{flags}: {output}");
    }
    assert_eq!(
        site.run("spinney run --env /app --prefix '' --allow LD_PRELOAD -- printenv LD_PRELOAD"),
        (0, "\n".into())
    );
}

#[test]
fn a_restart_waits_for_the_old_command_and_takes_the_newest_values() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script(
        "job",
        "trap 'echo stop >> log; await go; echo end >> log; exit 5' TERM; echo start $APP__A >> log; idle",
    );
    let mut job =
        site.start("spinney run --env /app --on-change restart --quiet-for 10ms --kill-after 10m -- sh job");
    site.wait_for("log", "start 1");
    site.store.set("/app/a", 2).unwrap();
    site.wait_for("log", "stop");
    site.store.set("/app/a", 3).unwrap();
    // The second note shows that the wrapper has seen the second change.
    wait_until("the second note", || site.read("stderr").matches("restarting the command").count() == 2);
    site.touch("go");
    site.wait_for("log", "start 3");

    site.store.set("/app/A", 4).unwrap();
    site.wait_for("stderr", "the command keeps its variables: /app/a gives APP__A, but so does /app/A");
    job.signal(Signal::TERM);
    assert_eq!(
        (job.code(), site.read("log").as_str()),
        (Some(5), "start 1\nstop\nend\nstart 3\nstop\nend\n")
    );
}

#[test]
fn sigterm_during_a_restart_prevents_the_next_start_and_is_not_repeated() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script(
        "job",
        "trap 'echo stop >> log' TERM; trap 'echo mark >> log' WINCH; echo start >> log; await go",
    );
    let mut job = site.start("spinney run --env /app --on-change restart --kill-after 10m -- sh job");
    site.wait_for("log", "start");
    site.store.set("/app/a", 2).unwrap();
    site.wait_for("log", "stop");
    job.signal(Signal::TERM);
    // The second signal shows that the wrapper has handled the first.
    job.signal(Signal::WINCH);
    site.wait_for("log", "mark");
    site.touch("go");
    assert_eq!((job.code(), site.read("log").as_str()), (Some(0), "start\nstop\nmark\n"));
}

#[test]
fn changes_that_never_pause_cause_a_signal_after_the_maximum_wait() {
    let site = Site::new();
    site.store.set("/app/a", 0).unwrap();
    site.script("job", "trap 'echo signal >> log; exit 4' USR2; echo start >> log; idle");
    let mut job =
        site.start("spinney run --env /app --on-change usr2 --quiet-for 10m --max-wait 200ms -- sh job");
    site.wait_for("log", "start");
    site.store.set("/app/a", 1).unwrap();
    assert_eq!((job.code(), site.read("log").as_str()), (Some(4), "start\nsignal\n"));
    site.wait_for("stderr", "--quiet-for has no effect, because --max-wait is shorter");
}

#[test]
fn several_directories_are_followed_and_the_later_one_wins() {
    let site = Site::new();
    site.store.txn().set("/common/a", 1).set("/common/b", 2).set("/app/b", 3).commit().unwrap();
    let run = "spinney run --env /common --env /app";
    assert_eq!(site.run(&format!("{run} -- printenv COMMON__B APP__B")), (0, "2\n3\n".to_owned()));

    site.script("job", "echo $A $B >> log; idle");
    let _job =
        site.start(&format!("{run} --prefix '' --on-change restart --quiet-for 10ms --splay 20ms -- sh job"));
    site.wait_for("log", "1 3");
    site.store.set("/common/a", 4).unwrap();
    site.wait_for("log", "4 3");
    site.store.delete("/app/b").unwrap();
    site.wait_for("log", "4 2");
}

#[test]
fn locks_registrations_and_queues_are_no_variables_but_a_setting_with_a_ttl_is() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.store.queue::<u32>("/app/mail").unwrap().push(&7).wait().unwrap();
    let _early = register(&site.store, "/app/early", "h:80", LONG);
    site.script("job", "echo $(env | grep ^APP__ | sort) >> log; idle");
    let _job = site.start(
        "spinney run --env /app --on-change restart --quiet-for 0 -- spinney lock --ttl 600 /app/lock -- sh job",
    );
    site.wait_for("log", "APP__A=1");

    let _late = register(&site.store, "/app/late", "h:81", LONG);
    assert_eq!(site.run("spinney set --ttl 600 /app/token t").0, 0);
    site.wait_for("log", "APP__TOKEN=t");
    assert_eq!(site.read("log"), "APP__A=1\nAPP__A=1 APP__TOKEN=t\n");
}

#[test]
fn the_command_keeps_running_during_the_random_delay() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script("job", "echo start >> log; await done");
    let mut job =
        site.start("spinney run --env /app --on-change restart --quiet-for 0 --splay 999999h -- sh job");
    site.wait_for("log", "start");

    site.store.set("/app/a", 2).unwrap();
    site.wait_for("stderr", "because of --splay");
    site.touch("done");
    assert_eq!((job.code(), site.read("log").as_str()), (Some(0), "start\n"));
}

#[test]
fn a_setting_whose_ttl_is_renewed_is_not_lost_silently() {
    let site = Site::new();
    assert_eq!(site.run("spinney set --ttl 600 /app/token one").0, 0);
    site.script("job", "echo token $APP__TOKEN >> log; idle");
    let _job = site.start("spinney run --env /app --on-change restart --quiet-for 0 -- sh job");
    site.wait_for("log", "token one");
    assert_eq!(site.run("spinney update --ttl 600 /app/token two").0, 0);
    site.wait_for("log", "token one\ntoken two\n");

    // An edited key is data, but a write of the same value renews it.
    assert_eq!(site.run("spinney run --env /app -- printenv APP__TOKEN"), (0, "two\n".to_owned()));
    assert_eq!(site.run("spinney update --ttl 600 /app/token two").0, 0);
    let (code, said) = site.run("spinney run --env /app -- printenv APP__TOKEN");
    assert!(code == 1 && said.contains("left out /app/token,"), "{said}");
    let allowed = site.run("spinney run --env /app --allow APP__TOKEN -- printenv APP__TOKEN");
    assert_eq!(allowed, (0, "two\n".to_owned()));

    assert!(said.contains("`spinney set`"), "{said}");
    assert_eq!(site.run("spinney set --ttl 600 /app/token two").0, 0);
    assert_eq!(site.run("spinney run --env /app -- printenv APP__TOKEN"), allowed);
}

#[test]
fn an_edit_leaves_a_setting_with_a_ttl_a_setting_and_a_registration_a_registration() {
    let site = Site::new();
    assert_eq!(site.run("spinney set --ttl 600 /app/level debug").0, 0);
    assert_eq!(site.run("spinney set --ttl 600 /app/host a && spinney update --ttl 600 /app/host a").0, 0);
    for key in ["/app/level", "/app/host"] {
        assert_eq!(site.run(&format!("VISUAL='echo edited >' spinney edit {key}")).0, 0);
        assert!(site.store.get_latest(key).unwrap().deadline().is_some());
    }
    let (_, said) = site.run("spinney run --env /app -- printenv APP__LEVEL");
    assert!(said.starts_with("edited\n") && said.contains("left out /app/host,"), "{said}");
}

#[test]
fn signals_are_forwarded_while_a_new_key_arrives_from_a_server_that_then_freezes() {
    let site = Site::new();
    site.store.set("/app/a", 1).unwrap();
    site.script(
        "job",
        "trap 'echo signal >> log' USR1; trap 'echo changed >> changes' HUP; echo start >> log; idle",
    );
    let job = site.start("spinney run --total-timeout 5m --env /app --on-change HUP -- sh job");
    site.wait_for("log", "start");

    // The wrapper is frozen during the write, so that it sees the key only when the server cannot respond.
    job.signal(Signal::STOP);
    assert_eq!(site.run("spinney set --ttl 600 /app/token t").0, 0);
    wait_until("the key is sent to mirrors", || site.store.get("/app/token").is_ok());
    site.server.signal("STOP");
    job.signal(Signal::CONT);

    for count in 1..=3 {
        job.signal(Signal::USR1);
        site.wait_for("log", &"signal\n".repeat(count));
    }
    site.server.signal("CONT");
    site.wait_for("changes", "changed");
}

#[test]
fn different_prefixes_are_refused_with_several_directories() {
    let site = Site::new();
    site.store.set("/app/port", 80).unwrap();
    let (code, said) = site.run("spinney run --env /app --prefix A --env /b --prefix B -- true");
    assert!(code == 125 && said.contains("--prefix applies to all directories"), "{said}");

    let overridden = site.run("spinney run --env /app --prefix A --prefix B -- printenv B__PORT");
    assert_eq!(overridden, (0, "80\n".to_owned()));
}

#[test]
fn names_with_an_underscore_are_passed_except_for_the_records_of_the_library() {
    let site = Site::new();
    for key in ["_TOKEN", "_db/url", "hosts/_binding", "_first_values", "job/_done"] {
        site.store.set(format!("/app/{key}"), 1).unwrap();
    }
    let printed = site.run("spinney run --env /app -- env | grep ^APP_ | sort").1;
    assert_eq!(printed, "APP___DB__URL=1\nAPP___TOKEN=1\n");
}

#[test]
fn names_are_decoded_and_survive_a_shell() {
    let site = Site::new();
    for key in ["server.port", "hosts[0].name", "types/image%2Fpng", "pools/%5Fdefault", "pools/50%25"] {
        site.store.set(format!("/app/{key}"), 1).unwrap();
    }
    let printed = site.run("spinney run --env /app -- sh -c env | grep ^APP_ | LC_ALL=C sort").1;
    assert_eq!(
        printed,
        "APP__HOSTS_0_NAME=1\nAPP__POOLS__50_=1\nAPP__POOLS___DEFAULT=1\nAPP__SERVER_PORT=1\nAPP__TYPES__IMAGE_PNG=1\n"
    );
    let exact = site.run("spinney run --env /app --prefix '' -- printenv SERVER_PORT server.port");
    assert_eq!(exact, (0, "1\n1\n".to_owned()));

    for (key, problem) in [
        ("server_port", "gives SERVER_PORT, but so does /app/server.port"),
        ("%4CD.PRELOAD", "gives LD_PRELOAD, but that variable changes how programs run"),
        ("2fa", "a shell drops a name that begins with a digit"),
        ("%", "programs cannot read that name"),
    ] {
        site.store.set(format!("/app/{key}"), 1).unwrap();
        let (code, said) = site.run("spinney run --env /app --prefix '' -- true");
        assert!(code == 125 && said.contains(problem), "{key}: {said}");
    }

    // The exact name would set PATH.
    site.store.set("/other/PATH=x", 1).unwrap();
    let printed = site.run("spinney run --env /other --prefix '' -- env | grep -e ^PATH_X -e ^PATH=x").1;
    assert_eq!(printed, "PATH_X=1\n");
}

#[test]
fn common_variables_of_applications_need_no_permission() {
    let site = Site::new();
    let names = ["NO_PROXY", "ENV", "DOTNET_ENVIRONMENT", "MALLOC_ARENA_MAX"];
    for name in names {
        site.store.set(format!("/app/{name}"), 1).unwrap();
    }
    let run = format!("spinney run --env /app --prefix '' -- printenv {}", names.join(" "));
    assert_eq!(site.run(&run), (0, "1\n".repeat(names.len())));

    for name in ["HTTPS_PROXY", "BASH_ENV", "DOTNET_STARTUP_HOOKS"] {
        site.store.set(format!("/app/{name}"), 1).unwrap();
        assert!(site.run(&run).1.contains(&format!("--allow {name}")), "{name}");
    }
}

//! Measurements in a process of their own. Memory needs one, because allocators keep freed memory. Opening
//! needs one, because a process that has opened a store before already has the memory for it.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::Result;
use crate::rows::CHILDREN;

/// Argument that starts this program as a child.
pub(crate) const FLAG: &str = "--child";

/// Work of a child in `directory`. Returns the measured values.
pub(crate) type Task = fn(directory: &Path) -> Result<Vec<f64>>;

/// Runs a task in a child process. Returns its values.
pub(crate) fn run_in_child<const VALUES: usize>(task: &str, directory: &Path) -> Result<[f64; VALUES]> {
    let output = Command::new(std::env::current_exe()?)
        .args([FLAG, task])
        .arg(directory)
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(format!("the child that was to do {task} failed").into());
    }
    let text = String::from_utf8(output.stdout)?;
    let values: Vec<f64> = text.split_whitespace().map(str::parse).collect::<std::result::Result<_, _>>()?;
    let values: std::result::Result<[f64; VALUES], _> = values.try_into();
    Ok(values.map_err(|values| format!("{task} answered with {} values", values.len()))?)
}

/// Runs a task in this process. `arguments` are those of [`run_in_child`], without the flag.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let [name, directory] = arguments else {
        return Err("a child wants two arguments".into());
    };
    let task = CHILDREN.iter().find(|(task, _)| task == name);
    let (_, task) = task.ok_or_else(|| format!("there is no task {name}"))?;
    for value in task(Path::new(directory))? {
        println!("{value}");
    }
    Ok(())
}

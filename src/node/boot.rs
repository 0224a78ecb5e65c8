//! Node startup: binds sockets, opens and checks files, and starts and pins threads. Any failure is reported before the
//! first client is served.

use super::aof::directory::Directory;
use super::aof::writer::LogWriter;
use super::config::{Config, key};
use super::listeners::{self, Listeners};
use super::log::{self as node_log, LogDrain};
use super::nodes_file::NodesFile;
use super::pid_file::PidFile;
use super::pinning::{self, Pinning};
use super::saver::Saver;
use super::title::Title;
use super::{greeting, open_files, service};
use crate::config::cluster::cluster_options;
use crate::controller;
use crate::controller::data_cores::CoreResizer;
use crate::controller::data_cores::starter::{CoreTemplate, Starter};
use crate::controller::{ClusterDriver, Controller, Resources};
use crate::http::HttpServer;
use crate::resolver::Resolver;
use crate::sentinel::SentinelServer;
use crate::start_error::StartError;
use coreslot_base::heap;
use coreslot_base::ids::CoreId;
use coreslot_cluster::Cluster;
use coreslot_cluster::options::Options;
use coreslot_contract::topology::Topology;
use coreslot_cores::bus::driver;
use coreslot_cores::bus::driver::Signal;
use coreslot_cores::clock;
use coreslot_cores::commit::GroupCommit;
use coreslot_cores::wake::{self, Waker};
use coreslot_plane::memory_limit::defragmenter::HeapGauge;
use coreslot_plane::memory_limit::usage::SharedState;
use coreslot_plane::message::reassign::InitialState;
use coreslot_plane::registry::Registry;
use coreslot_plane::{NodeFacts, PlaneOptions};
use coreslot_ring::{self as ring, Backend};
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_tls::Identity;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::io;
use std::num::NonZero;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};

/// Process-wide facilities: signals, the logger and the allocator. The simulator has its own implementation, because it runs many
/// nodes in one process.
pub trait Process {
    /// Returns, for each handled signal, a stream that receives a byte whenever the signal is raised.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    fn signals(&self) -> io::Result<Vec<(Signal, UnixStream)>>;

    /// Connects the logger to the bus core's `waker`, and the allocator's statistics to `heap`.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    fn attach(&self, waker: Waker, heap: HeapGauge) -> io::Result<()>;
}

/// A process with a single node.
struct OwnProcess;

impl Process for OwnProcess {
    fn signals(&self) -> io::Result<Vec<(Signal, UnixStream)>> {
        let register = |(signal, number)| {
            let (receiver, sender) = UnixStream::pair()?;
            receiver.set_nonblocking(true)?;
            signal_hook::low_level::pipe::register(number, sender)?;
            Ok((signal, receiver))
        };
        [(Signal::Terminate, libc::SIGTERM), (Signal::Interrupt, libc::SIGINT), (Signal::Reload, libc::SIGUSR1)]
            .into_iter()
            .map(register)
            .collect()
    }

    fn attach(&self, waker: Waker, heap: HeapGauge) -> io::Result<()> {
        node_log::wake_by(waker);
        super::memory_monitor::start(heap)
    }
}

/// Sets up this process and runs a node in it, until the node shuts down.
///
/// # Errors
/// If a resource is unavailable. The error names the resource, and suggests a remedy if there is one.
pub fn run(config: Config) -> Result<(), StartError> {
    let title = Title::claim();
    heap::init();
    std::env::set_current_dir(config.dir())?;
    greeting::tell_starter(&config);
    service::go_to_background(&config)?;
    let drain = node_log::init(&config)?;
    config.apply_huge_pages();
    let result = start(config, drain, title, OwnProcess);
    if let Err(error) = &result {
        node_log::last_words(&error.to_string());
    }
    result
}

/// Runs a node in a process that is already set up, until the node shuts down. The calling thread becomes the bus core.
///
/// # Errors
/// Fails in the same cases as [`run`].
pub fn start(mut config: Config, drain: LogDrain, title: Title, process: impl Process) -> Result<(), StartError> {
    let cpus = core_affinity::get_core_ids().unwrap_or_default();
    let usable = std::thread::available_parallelism().map_or(1, NonZero::get).min(cpus.len()).max(1);
    let cores = config.data_cores(usable);
    config.fit_to_machine(usable);
    let owners = OwnerMap::new(cores, config.has_core_ports());
    let mut random = Xoshiro256PlusPlus::seed_from_u64(os_seed()?);
    open_files::raise_limits(&mut config);
    let identity = identity(&config)?;
    let listeners = Listeners::open(&config, cores)?;
    let shares = listeners.shares()?;
    let _pid_file = PidFile::write(&mut config);
    let (bus_waker, bus_wake_socket) = wake::waker()?;
    let mut http = HttpServer::open(&config, bus_waker.try_clone()?)?;
    let sentinel = SentinelServer::open(&config, listeners::PREDECESSOR)?;
    let (cluster, topology) = control_plane(&config, owners.clone(), &mut random, &bus_waker)?;
    let owners = cluster.as_ref().and_then(|driver| driver.cluster.core_owners(cores)).unwrap_or(owners);
    let bind_bus = |_| listeners::bind_bus(&config, cluster_options(&config, owners.clone()).own_bus_port());
    let bus_listeners = cluster.as_ref().map_or(Ok(Vec::new()), bind_bus)?;
    let users = Arc::new(config.initial_users()?);
    greeting::log(&config, &users, cores, cpus.len().max(1));
    let pinning = Pinning::choose(&config, &cpus, cores);
    pinning.place_early_threads();
    let hasher =
        config.hash_seed().map_or_else(|| KeyHasher::keyed(random.next_u64(), random.next_u64()), KeyHasher::new);
    let registry = registry(&config);
    let settings = Arc::new(config.settings());
    let directory = Directory::open(controller::log_names(&config))?;

    let options = plane_options(&config, owners.clone(), hasher, &mut random);
    let (signals, heap) = (process.signals()?, options.common.heap.clone());
    let (bus_cpu, (threads, started)) = (pinning.bus, mpsc::channel());
    let (group_commit, may_fall_back) = (GroupCommit::new(bus_waker.try_clone()?), allows_epoll(&config));
    let template = CoreTemplate {
        group_commit: Arc::clone(&group_commit),
        options,
        registry,
        identity: identity.clone(),
        sockets: config.number::<u32>(key!("maxclients")).saturating_add(open_files::RESERVED as u32),
        backend: preferred_backend(&config),
        may_fall_back,
        tiny_io: config.flag(key!("debug-tiny-io")),
        pinning,
        bus_waker: bus_waker.try_clone()?,
        threads,
    };
    let initial_state = || InitialState::of_start(settings.clone(), topology.clone(), users.clone());
    let (starter, bus_port, wakers) = Starter::begin(template, shares, initial_state)?;
    let (backend, resizer) = (starter.backend(), CoreResizer::new(starter, usable));
    let (random, waker) = (Xoshiro256PlusPlus::seed_from_u64(random.next_u64()), bus_waker.try_clone()?);

    let links = controller::link_settings(&config, &identity);
    let resolver = Resolver::new(bus_waker.try_clone()?);
    let aof_writer = LogWriter::start(directory, group_commit.clone())?.reporting_to(resizer.recorder());
    let background_purge = config.flag(key!("jemalloc-bg-thread"));
    let _assignment = bus_cpu.and_then(|cpu| pinning::pin("The bus core", cpu));
    http.serve()?;
    start_recording(&resizer, &config)?;
    process.attach(bus_waker.try_clone()?, heap.clone())?;
    let resources =
        Resources { heap, cluster, registry, hasher, random, waker, aof_writer, resolver, http, identity, resizer };
    title.show(&config);
    let controller = Controller::new(config, users, resources, listeners, owners, drain, title).serving(sentinel)?;
    let resources = driver::BusResources {
        controller: Box::new(controller),
        group_commit,
        port: bus_port,
        wakers,
        waker: bus_waker,
        wake_socket: bus_wake_socket,
        listeners: bus_listeners,
        links,
        signals,
        backend,
        may_fall_back,
    };
    // The allocator's background thread inherits the bus core's CPU affinity.
    driver::run(resources, || heap::give_back_in_background(background_purge))?;
    started.try_iter().try_for_each(|thread| Ok(thread.join().map_err(|_| "a data core died")??))
}

/// Starts the threads that fill the flight recorder and save its history.
fn start_recording(resizer: &CoreResizer, config: &Config) -> Result<(), StartError> {
    super::recorder::start(resizer.recorder().clone())?;
    Ok(crate::http::history::start_saving(resizer.recorder().downgrade(), config)?)
}

fn plane_options(
    config: &Config,
    owners: OwnerMap,
    hasher: KeyHasher,
    random: &mut Xoshiro256PlusPlus,
) -> PlaneOptions {
    PlaneOptions {
        core: CoreId(0),
        cores: owners.cores().count(),
        owners,
        hasher,
        seed: random.next_u64(),
        clock: clock::monotonic_ns,
        wall_clock: clock::unix_us,
        cpu_clock: clock::thread_cpu_ns,
        facts: Arc::new(facts(config, random)),
        common: SharedState::default(),
    }
}

fn identity(config: &Config) -> Result<Identity, StartError> {
    let identity = Identity::default();
    if config.uses_tls() {
        config.load_certificates(&identity).map_err(|reason| format!("Failed to configure TLS: {reason}"))?;
    }
    Ok(identity)
}

/// Returns the command table with `rename-command` applied.
fn registry(config: &Config) -> &'static Registry {
    let mut registry = Registry::new();
    registry.rename(config.renames());
    Box::leak(Box::new(registry))
}

fn allows_epoll(config: &Config) -> bool {
    config.choice(key!("io-backend")) == "auto"
}

fn preferred_backend(config: &Config) -> Backend {
    match (config.choice(key!("io-backend")), config.choice(key!("io-uring-multishot"))) {
        ("epoll", _) => Backend::Epoll,
        (_, "auto") => Backend::IoUring { multishot: ring::has_reliable_multishot() },
        (_, choice) => Backend::IoUring { multishot: choice == "yes" },
    }
}

/// Returns the initial topology and, in a cluster or a group, the cluster driver.
fn control_plane(
    config: &Config,
    owners: OwnerMap,
    random: &mut Xoshiro256PlusPlus,
    waker: &Waker,
) -> Result<(Option<ClusterDriver>, Arc<Topology>), StartError> {
    let options = cluster_options(config, owners);
    let seeded = Xoshiro256PlusPlus::seed_from_u64(random.next_u64());
    if !config.has_bus() {
        // Default options are enough, because a standalone node never announces its address.
        return Ok((None, Cluster::new(Options::default(), seeded)?.topology().into()));
    }
    let path = config.path(key!("cluster-config-file")).ok_or("cluster-config-file is empty")?;
    let (file, text) = NodesFile::open(&path)?;
    let mut cluster = match text {
        Some(text) => Cluster::load(options, seeded, &text, controller::now())
            .map_err(|error| format!("{error} (in {})", path.display()))?,
        None => {
            let cluster = Cluster::new(options, seeded)?;
            log::info!("No cluster configuration found, I'm {}", cluster.my_id());
            cluster
        }
    };
    let fits = match config.group_name() {
        Some(_) => cluster.enter_group(config.flag(key!("group-witness")), config.announced_sentinel_port()),
        None if cluster.is_group() => {
            Err("it belongs to a member of a group. Set group-name, or start with an empty directory")
        }
        None => Ok(()),
    };
    fits.map_err(|reason| format!("Can't use {}: {reason}", path.display()))?;
    let topology = Arc::new(cluster.topology());
    let saver = Saver::start(file, waker.try_clone()?)?;
    Ok((Some(ClusterDriver::new(cluster, saver)), topology))
}

fn facts(config: &Config, random: &mut Xoshiro256PlusPlus) -> NodeFacts {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let kernel = |name: &str| read(&format!("/proc/sys/kernel/{name}")).trim().to_owned();
    NodeFacts {
        run_id: (0..5).map(|_| format!("{:08x}", random.next_u64() as u32)).collect(),
        os: format!("{} {} {}", kernel("ostype"), kernel("osrelease"), std::env::consts::ARCH),
        executable: std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
        config_file: config.file().map(|path| path.display().to_string()).unwrap_or_default(),
        pid: std::process::id(),
        started: clock::unix_us() / 1000,
        total_memory: super::config::memory::physical_memory(),
    }
}

fn os_seed() -> Result<u64, StartError> {
    use std::io::Read;
    let mut bytes = [0; 8];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_ne_bytes(bytes))
}
